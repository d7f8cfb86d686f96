"""Options of ``kingbus source rejoin`` that do not fit together are refused before anything is contacted."""

import pytest
from click.testing import CliRunner

from kingbus_node.cli.app import main


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ("--rewind --rebuild", "not both"),
        ("--rewind --discard-unlogged", "needs --rebuild"),
        ("--dry-run", "need --rewind or --rebuild"),
        ("--accept-differences", "need --rewind or --rebuild"),
        ("--rewind --from 127.0.0.1:1", "need --rebuild"),
        ("--rewind --user repl", "--password-file"),
        ("--rewind --dry-run -o json", "excludes --output"),
        ("--rewind --save-dir /no/such/directory", "--save-dir"),
    ],
)
def test_conflicting_options_are_a_usage_error(options, named):
    done = CliRunner().invoke(main, ["source", "rejoin", "127.0.0.1:1", *options.split(), "--admin", "127.0.0.1:1"])
    assert done.exit_code == 2
    assert named in done.stderr
