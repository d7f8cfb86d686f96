"""Percona Toolkit and its Perl, unpacked from Debian's packages into the cache."""

import os
import subprocess
from pathlib import Path

from support.tools import unpacked


def ensure() -> Path:
    """Return the root of the unpacked packages, fetching them on first use."""
    # `unpacked` leaves Perl itself out of the dependencies, so it is named separately.
    perl = ("perl-base", "perl-modules-5.40", "libperl5.40")
    return unpacked("percona-toolkit", ("libdbd-mysql-perl", "libcrypt1"), ("percona-toolkit", *perl))


def run(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run one of the toolkit's programs to its end."""
    root = ensure()
    loader = next(root.glob("usr/lib/*/ld-linux*.so.*"))
    patterns = ("usr/lib/*/perl5/5.*", "usr/share/perl5", "usr/lib/*/perl/5.*", "usr/share/perl/5.*")
    modules = os.pathsep.join(str(directory) for pattern in patterns for directory in root.glob(pattern))
    perl = (loader, "--library-path", loader.parent, root / "usr/bin/perl")
    return subprocess.run(
        (*perl, root / "usr/bin" / program, "--no-version-check", *arguments),
        env={**os.environ, "PERL5LIB": modules, "MARIADB_PLUGIN_DIR": str(loader.parent / "libmariadb3/plugin")},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
