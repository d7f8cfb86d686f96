"""`scripts/venv` installs only the missing packages, and only from the places where pip would look."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from scripts import install_locked
from scripts.install_locked import NeedsPip, pip_settings, uv_installer
from support.paths import ROOT


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Return a project whose python and uv only record their calls. A call fails if it contains $FAILING."""
    for directory in ("scripts", "requirements", ".venv/bin"):
        (tmp_path / directory).mkdir(parents=True)
    shutil.copy(ROOT / "scripts/venv", tmp_path / "scripts")
    for name in ("pyproject.toml", "requirements/dev.txt"):
        (tmp_path / name).touch()
    for name in ("python", "uv"):
        program = tmp_path / ".venv/bin" / name
        program.write_text(f'#!/bin/sh\n! echo "{name} $*" | tee -a "{tmp_path}/calls" | grep -q "${{FAILING:-^$}}"\n')
        program.chmod(0o755)
    return tmp_path


def venv(project: Path, *arguments: str, failing: str = "", code: int = 0) -> str:
    """Run the script, and return the calls that it made."""
    (project / "calls").write_text("")
    environment = {"PATH": os.environ["PATH"], "PYTHON": sys.executable, "FAILING": failing}
    done = subprocess.run([project / "scripts/venv", *arguments], env=environment, capture_output=True, check=False)
    assert done.returncode == code, done.stderr
    return (project / "calls").read_text()


def test_environment_grows_and_never_shrinks(project: Path) -> None:
    assert "install_locked.py requirements/demo.txt\n" in venv(project, "demo")
    assert venv(project, "demo") == ""
    calls = venv(project)
    assert "install_locked.py requirements/dev.txt\n" in calls
    assert calls.endswith("compileall -qq -j 0 .venv/lib\n")
    assert venv(project, "demo") == venv(project) == ""
    assert "requirements/dev.txt requirements/site.txt" in venv(project, "site")
    assert venv(project, "demo") == venv(project) == venv(project, "site") == ""


def test_changed_lock_is_installed_even_after_a_demo(project: Path) -> None:
    venv(project)
    (project / "requirements/dev.txt").write_text("changed")
    assert "demo.txt" in venv(project, "demo")
    assert "dev.txt" in venv(project)


def test_failed_installation_is_repeated(project: Path) -> None:
    venv(project, failing="install_locked", code=1)
    assert "dev.txt" in venv(project)


def test_new_environment_has_pip(project: Path) -> None:
    shutil.rmtree(project / ".venv")
    (project / "scripts/install_locked.py").touch()
    venv(project, "demo")
    assert str(project) in subprocess.check_output([project / ".venv/bin/pip", "--version"], text=True)


def test_unknown_argument_is_a_usage_error(project: Path) -> None:
    assert venv(project, "everything", code=2) == ""


@pytest.mark.parametrize(
    ("settings", "failing", "installers", "code"),
    [
        ({}, "", ["uv"], 0),
        ({"proxy": "http://proxy.example"}, "", ["python"], 0),
        ({}, "uv.txt", ["python"], 0),
        ({}, "^uv.*demo.txt", ["uv", "python"], 0),
        ({}, "demo.txt", ["uv", "python"], 1),
    ],
)
def test_pip_is_the_fallback_and_both_check_hashes(project, monkeypatch, settings, failing, installers, code) -> None:
    monkeypatch.setenv("FAILING", failing)
    monkeypatch.setattr(sys, "executable", str(project / ".venv/bin/python"))
    monkeypatch.setattr(install_locked, "_PIP", [sys.executable])
    monkeypatch.setattr(install_locked, "pip_settings", lambda _: settings)
    assert install_locked.main(["demo.txt"]) == code
    calls = (project / "calls").read_text().splitlines()
    assert [call.split()[0] for call in calls if "demo.txt" in call] == installers
    assert all("--require-hashes" in call for call in calls if "--editable" not in call)


def test_settings_have_pips_precedence_even_if_pip_is_quiet(tmp_path: Path) -> None:
    (tmp_path / "pip.conf").write_text(
        "[install]\nindex-url = http://install.example\ntimeout = 1\n"
        "[global]\nquiet = 2\nindex-url = http://global.example\ntrusted-host =\n  a.example\n  b.example\n"
        "[download]\nindex-url = http://download.example\n"
    )
    settings = pip_settings({"PIP_CONFIG_FILE": str(tmp_path / "pip.conf"), "PIP_TIMEOUT": "7", "PIP_INDEX_URL": ""})
    assert (settings["index-url"], settings["timeout"]) == ("http://install.example", "7")
    assert settings["trusted-host"].split() == ["a.example", "b.example"]


def test_unreadable_configuration_is_not_taken_for_an_empty_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(install_locked, "_PIP", ["true"])
    with pytest.raises(NeedsPip, match="could not be read"):
        pip_settings(os.environ)


def test_uv_gets_pips_indexes_instead_of_its_own(tmp_path: Path) -> None:
    settings = {
        "index-url": "https://me:secret@a.example",
        "extra-index-url": "\nhttps://b.example\nhttps://c.example",
        "find-links": f"{tmp_path} {tmp_path}/missing https://d.example",
        "trusted-host": "b.example",
        "cert": "/ca.pem",
    }
    uv = uv_installer(settings, {"UV_DEFAULT_INDEX": "https://other.example", "UV_CACHE_DIR": "/cache"})
    assert "--no-config" in uv.command
    assert uv.environment == {
        "UV_INDEX_URL": "https://me:secret@a.example",
        "UV_EXTRA_INDEX_URL": "https://b.example https://c.example",
        "UV_FIND_LINKS": f"{tmp_path},https://d.example",
        "UV_INSECURE_HOST": "b.example",
        "SSL_CERT_FILE": "/ca.pem",
        "UV_CACHE_DIR": "/cache",
    }


@pytest.mark.parametrize(("value", "expected"), [("1", True), ("Yes", True), ("false", False)])
def test_uv_follows_no_index(value: str, expected: bool) -> None:
    assert ("--no-index" in uv_installer({"no-index": value}, {}).command) is expected
