"""Installs the given lock files and the project into the environment that runs this file. `scripts/venv` calls it.

uv is several times faster than pip, but does not read pip's configuration. So pip's settings are translated for it, and
pip does the work whenever one of them has no translation: uv must never contact an index that pip would not.
"""

import ast
import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

_PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check")
_SECTIONS = ("global", "install", ":env:")  # a later one overrides an earlier one
# Variables rather than options, because a URL may hold a password, and every user can read a command line.
_VARIABLES = {
    "index-url": "UV_INDEX_URL",
    "extra-index-url": "UV_EXTRA_INDEX_URL",
    "trusted-host": "UV_INSECURE_HOST",
    "retries": "UV_HTTP_RETRIES",
}
_FILE_VARIABLES = {"cert": "SSL_CERT_FILE", "client-cert": "SSL_CLIENT_CERT"}
_IRRELEVANT = {
    "break-system-packages", "cache-dir", "config-file", "disable-pip-version-check", "no-color", "no-input",
    "no-python-version-warning", "no-warn-script-location", "prefer-binary", "progress-bar", "quiet",
    "require-virtualenv", "root-user-action", "verbose",
}  # fmt: skip
_KEPT_UV_VARIABLES = ("UV_CACHE_DIR", "UV_NO_CACHE", "UV_LINK_MODE")


class NeedsPip(Exception):
    """The reason why uv cannot do the installation."""


@dataclass(frozen=True)
class Installer:
    """A command that takes the arguments of `pip install`."""

    command: Sequence[str]
    environment: Mapping[str, str]

    def install(self, what: str, *arguments: str) -> bool:
        """Announce and run one installation, and return whether it succeeded."""
        _say(f"installing {what}")
        return subprocess.run([*self.command, *arguments], env=self.environment, check=False).returncode == 0

    def install_project(self, locks: Sequence[str]) -> bool:
        """Install the lock files and the project, and return whether that succeeded."""
        files = [f"--requirement={lock}" for lock in locks]
        # The build tools come first, so that a dependency without a wheel is also built with the pinned versions.
        return (
            self.install("the build tools", "--require-hashes", "--requirement=requirements/build.txt")
            and self.install(" and ".join(locks), "--require-hashes", "--no-build-isolation", *files)
            and self.install("Kingbus", "--no-deps", "--no-build-isolation", "--editable", ".")
        )


def pip_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of `pip install`, from its files and variables. Raises NeedsPip."""
    # A quiet pip lists nothing. The variable also proves that the list has the expected format.
    listed = subprocess.run(
        [*_PIP, "config", "list"], env={**environ, "PIP_QUIET": "0"}, capture_output=True, text=True, check=False
    ).stdout
    if ":env:.quiet='0'" not in listed.splitlines():
        raise NeedsPip("pip's configuration could not be read")
    return {
        name: value
        for section in _SECTIONS
        for name, literal in re.findall(rf"^{section}\.([^=]+)=(.*)$", listed, re.MULTILINE)
        if (value := ast.literal_eval(literal))
    }


def uv_installer(settings: Mapping[str, str], environ: Mapping[str, str]) -> Installer:
    """Return a uv that finds its packages where a pip with `settings` would. Raises NeedsPip."""
    command = [str(Path(sys.executable).with_name("uv")), "pip", "install", "--quiet", "--no-config"]
    # Like pip, consider every index. The hashes make that safe.
    command += ["--python", sys.executable, "--index-strategy", "unsafe-best-match"]
    variables = {name: environ[name] for name in environ if not name.startswith("UV_") or name in _KEPT_UV_VARIABLES}
    if bundle := environ.get("REQUESTS_CA_BUNDLE") or environ.get("CURL_CA_BUNDLE"):
        variables["SSL_CERT_FILE"] = bundle
    for name, value in settings.items():
        if name in _VARIABLES:
            variables[_VARIABLES[name]] = " ".join(value.split())
        elif name in _FILE_VARIABLES:
            variables[_FILE_VARIABLES[name]] = str(Path(value).expanduser())
        elif name in ("timeout", "default-timeout"):
            variables["UV_HTTP_TIMEOUT"] = value.partition(".")[0]
        elif name == "find-links" and "," not in value:
            # pip skips a directory that does not exist, and uv fails.
            links = [link if "://" in link else str(Path(link).expanduser()) for link in value.split()]
            if usable := [link for link in links if "://" in link or Path(link).exists()]:
                variables["UV_FIND_LINKS"] = ",".join(usable)
        elif name == "no-index":
            if value.lower() not in ("0", "f", "false", "n", "no", "off"):
                command.append("--no-index")
        elif name == "no-cache-dir":  # pip turns its cache off for any value, even "false"
            command.append("--no-cache")
        elif name not in _IRRELEVANT:
            raise NeedsPip(f"pip's setting {name} cannot be passed to uv")
    return Installer(command, variables)


def _say(text: str) -> None:
    sys.stderr.write(f"venv: {text}\n")


def main(locks: Sequence[str]) -> int:
    pip = Installer([*_PIP, "install", "--quiet", "--no-compile", "--use-pep517"], os.environ)
    try:
        uv = uv_installer(pip_settings(os.environ), os.environ)
        if not pip.install("uv", "--require-hashes", "--only-binary=:all:", "--requirement=requirements/uv.txt"):
            raise NeedsPip("uv could not be installed")
        if not uv.install_project(locks):
            raise NeedsPip("uv failed")
    except (NeedsPip, OSError) as reason:
        _say(f"{reason}; continuing with pip, which is slower")
        return 0 if pip.install_project(locks) else 1
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
