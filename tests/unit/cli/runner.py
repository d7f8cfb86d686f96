"""Run the command line in the test's process."""

from collections.abc import Mapping

from click.testing import CliRunner, Result

from kingbus_node.cli import main


def kingbus(*arguments: str, **environment: str) -> Result:
    return CliRunner(env=environment).invoke(main, arguments)


def run(url: str, *arguments: str, terminal: bool = False, columns: str = "110") -> tuple[int, str, str]:
    environment: Mapping[str, str] = {
        "KINGBUS_ADMIN": url,
        "COLUMNS": columns,
        **({"FORCE_COLOR": "1", "TERM": "xterm", "TTY_COMPATIBLE": "1"} if terminal else {}),
    }
    result = CliRunner(env=environment).invoke(main, arguments)
    return result.exit_code, result.stdout, result.stderr
