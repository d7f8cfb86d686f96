"""What a Job of ``kubectl kingbus`` gets from this machine, and what its log says. tests/e2e runs such Jobs."""

import json
import subprocess
import sys
import time
from datetime import datetime

import pytest

from kingbus_node.cli.kubectl.arguments import LOGIN_DIR, OUTPUT, REPORT, parse
from kingbus_node.cli.kubectl.commands import find_row
from kingbus_node.cli.kubectl.in_pod import _find_login_problem
from kingbus_node.cli.kubectl.login_files import read_files
from kingbus_node.cli.times import parse_time
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import Refused


def test_command_is_spelt_in_one_way_that_means_the_same():
    typed = parse(
        ["replicas", "verify", "-ojson", "--table", "a.b", "db2", "--clear-mark", "--timeout", "2min", "--table", "c"]
    )
    words = [
        "replicas",
        "verify",
        "db2:3306",
        "--table=a.b",
        "--table=c",
        "--timeout=120.0",
        "--clear-mark",
        "--output=json",
    ]
    assert typed.words() == words
    assert parse(words).values == typed.values


def test_each_transaction_of_an_undo_is_a_word():
    assert parse(["binlogs", "undo", "0-1-8", "--yes", "b.01:4"]).words()[2:] == ["0-1-8", "b.01:4", "--yes"]


def test_search_of_the_archive_is_no_job_because_its_log_would_have_rows():
    needs = find_row(["binlogs", "search", "--column=price", "--from-archive"])
    assert (needs.archive, needs.job) == (True, False)


def test_age_becomes_a_time_with_a_zone():
    before = time.time()
    until = parse(["restore", "--into=db2", "--until=2h"]).for_pod().values["until"]
    assert datetime.fromisoformat(until).tzinfo is not None
    assert before - 0.001 <= parse_time(until, "--until") + 7200 <= time.time()


@pytest.mark.parametrize(
    ("words", "option"),
    [
        ("restore --into db2 --backup 20261229T121714.339Z-0a0f3f", None),
        (f"restore --into db2 --backup {__file__}", "--backup"),
        ("backup create --from db1 --command xtrabackup", "--command"),
        ("replicas add db2 --config node.yaml", "--config"),
        ("source rejoin db2 --rewind --save-dir .", "--save-dir"),
    ],
)
def test_options_that_name_local_files_are_found(words, option):
    assert parse(words.split()).find_local_option() == option


def test_secret_has_the_login_and_its_tls_files_and_nothing_else(tmp_path):
    (tmp_path / "ca.pem").write_text("the CA")
    file = tmp_path / "dba.cnf"
    file.write_text(f"[client]\nuser=dba\npassword='a#\"b'\nssl-ca={tmp_path}/ca.pem\n[other]\npassword=unrelated\n")
    files = read_files(parse(["backup", "create", f"--defaults-file={file}"]))
    assert b"unrelated" not in b"".join(files.values())
    for name, content in files.items():
        (tmp_path / name).write_bytes(content.replace(LOGIN_DIR.encode(), bytes(tmp_path)))
    (tmp_path / "ca.pem").unlink()
    login = Login.read(tmp_path / "my.cnf")
    assert (login.user, login.password, login.tls.mode) == ("dba", b'a#"b', "verify-ca")
    assert login.tls.ca.read_text() == "the CA"


def in_pod(*words, options=()):
    command = [sys.executable, "-m", "kingbus_node.cli.kubectl.in_pod", *options, "--", *words]
    done = subprocess.run(command, capture_output=True, timeout=60, check=False)
    return done.returncode, done.stderr.splitlines()


def test_log_marks_the_standard_output():
    code, lines = in_pod("backup", "--help")
    assert (code, {line[:1] for line in lines}) == (0, {OUTPUT})


def test_log_reports_an_error_with_its_reason(tmp_path):
    (tmp_path / "my.cnf").write_text("[client]\nuser=dba\n")
    (tmp_path / "password").write_text("secret")
    files = f"--defaults-file={tmp_path}/my.cnf", f"--password-file={tmp_path}/password"
    code, lines = in_pod("replicas", "add", "127.0.0.1:1", *files)
    assert (code, json.loads(lines[-1].removeprefix(REPORT))["reason"]) == (1, "login")


def test_job_keeps_its_login_from_a_standbys_source(tmp_path):
    (tmp_path / "my.cnf").write_text("[client]\nuser=dba\n")
    (tmp_path / "password").write_text("secret")
    files = f"--defaults-file={tmp_path}/my.cnf", f"--password-file={tmp_path}/password"
    code, lines = in_pod("replicas", "add", "127.0.0.1:1", *files, options=["--withhold-from=127.0.0.1:1"])
    assert (code, json.loads(lines[-1].removeprefix(REPORT))["reason"]) == (1, "settings")


def test_refused_login_is_reported_without_the_pods_option_file(tmp_path, monkeypatch):
    def refuse(*_arguments, **_options):
        raise Refused("Access denied", code=1045)

    (tmp_path / "my.cnf").write_text("[client]\nuser=dba\n")
    monkeypatch.setattr(ServerConnection, "open", refuse)
    monkeypatch.setattr("kingbus_node.cli.kubectl.in_pod.LOGIN_DIR", str(tmp_path))
    assert _find_login_problem("127.0.0.1:1") == "127.0.0.1:1: Access denied"


def test_job_without_a_password_names_the_option_for_a_login(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("HOME", str(tmp_path))
    read_files(parse(["backup", "create"]))
    assert "--defaults-file" in capsys.readouterr().err

    (tmp_path / ".my.cnf").write_text("[client]\nuser=dba\npassword=secret\n")
    read_files(parse(["backup", "create"]))
    assert capsys.readouterr().err == ""
