"""`cluster/haproxy.cfg` follows the directory's servers and nodes, and keeps people's edits."""

import re
import shutil
import textwrap

import pytest
from support.manual.documents import blocks
from support.tools.haproxy import RELEASED_FILE

from kingbus_node.jobs.cluster_files.files import ClusterFiles, write_private
from kingbus_node.jobs.cluster_files.setup.haproxy import write_configuration

SETTINGS = """\
source:
  endpoints: [db1:3306]
  user: kingbus
  password_file: source.password
  failover: {mode: manual, candidates: ["CANDIDATE"], admin_user_file: admin, admin_password_file: admin.password}
admin: {listen: "0.0.0.0:8080", token_file: token, tls: {cert: tls.crt, key: tls.key}}
"""


def write(directory, candidate="db2:3306", nodes=(1, 2, 3)):
    """Give each host a whole copy, as earlier releases did, and update the file."""
    for home in directory.glob("node-*"):
        shutil.rmtree(home)
    for number in nodes:
        text = SETTINGS.replace("CANDIDATE", candidate)
        write_private(directory / f"node-{number}.example/kingbus.yaml", text.encode())
    return write_configuration(ClusterFiles(directory))


def test_new_file_has_the_manuals_installation_commands_and_needs_no_update(tmp_path):
    assert write(tmp_path)
    (shown,) = blocks("docs/tasks/route-applications-to-the-source.md", "## Run it")
    assert textwrap.indent(shown, "#   ") in (tmp_path / "haproxy.cfg").read_text()
    assert write(tmp_path) is None


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_update_changes_only_servers_and_nodes(tmp_path, newline):
    write(tmp_path)
    file = tmp_path / "haproxy.cfg"
    edited = file.read_text().replace("127.0.0.1:3306", ":6033").replace(" db1:3306\n", " 10.0.0.1:3306 maxconn 9\n")
    edited += "listen reads\n  server db9:3306 db9:3306\n"
    file.write_text(edited, newline=newline)
    assert write(tmp_path) is None

    assert "reload" in write(tmp_path, "[fd00::3]:3306", (1, 2, 4))

    expected = edited.replace("db2:3306 db2:3306", "db2:3306 [fd00::3]:3306").replace("db2", "fd00::3")
    assert file.read_text() == expected.replace("node-3", "node-4")


def settings(text):
    return sorted(re.sub(r" *#.*\n", "", text).splitlines())


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_released_file_gets_the_new_settings_and_keeps_its_edits(tmp_path, newline):
    def edit(text):
        text = text.replace("int(0)\n", "int(0)\n  stats socket /run/haproxy.sock user dba\n")
        return text.replace("127.0.0.1:3306", ":6033") + "userlist people\n  user dba\n"

    write(tmp_path)
    file = tmp_path / "haproxy.cfg"
    new, old = edit(file.read_text()), edit(RELEASED_FILE.read_text())
    file.write_text(old, newline=newline)
    assert "reload" in write(tmp_path)
    # It gets no port for reads, which may be in use on its hosts.
    without_reads = re.sub(r"(?s)\nfrontend readers.*(?=\nlisten nodes)", "", new)
    assert settings(file.read_text()) == settings(re.sub(r".*(reader|/read|txn\.|fallback).*\n", "", without_reads))
    remaining = iter(file.read_text().replace(" unless by_hand", "").splitlines())
    assert all(line in remaining for line in old.splitlines())  # in their order
    assert write(tmp_path) is None


@pytest.mark.parametrize(
    ("section", "own", "unwanted"),
    [
        ("global", "user haproxy", "uid"),
        ("backend source", "source 0.0.0.0 usesrc clientip", "uid"),
        ("defaults", "default-server init-addr libc", "libc,none"),
        ("listen nodes", "default-server no-sni-auto", "version_atleast"),
    ],
)
def test_repair_respects_a_setting_that_a_person_has_made(tmp_path, section, own, unwanted):
    file = tmp_path / "haproxy.cfg"
    file.write_text(RELEASED_FILE.read_text().replace(f"\n{section}\n", f"\n{section}\n  {own}\n"))
    assert "reload" in write(tmp_path)
    assert unwanted not in file.read_text()


def test_file_with_a_port_for_reads_gets_all_rules_for_full_replicas_or_none(tmp_path):
    write(tmp_path)
    file = tmp_path / "haproxy.cfg"
    new = file.read_text()
    old = re.sub(r".*(full|404|open-count).*\n", "", new)
    file.write_text(old)
    assert "reload" in write(tmp_path)
    assert settings(file.read_text()) == settings(new)
    file.write_text(old.replace("send uri /read", "send meth GET uri /read"))
    assert write(tmp_path) is None


def test_removed_settings_do_not_return(tmp_path):
    write(tmp_path)
    file = tmp_path / "haproxy.cfg"
    file.write_text(re.sub(r".*(65534|init-addr).*\n", "", file.read_text()))
    assert write(tmp_path) is None


def test_own_file_is_left_alone(tmp_path):
    own = "backend source\n  server db1 db1:3306\n"
    (tmp_path / "haproxy.cfg").write_text(own)
    assert "haproxy.cfg.new" in write(tmp_path)
    assert (tmp_path / "haproxy.cfg").read_text() == own
    assert "server db2:3306" in (tmp_path / "haproxy.cfg.new").read_text()


@pytest.mark.parametrize("candidate", ["db#2:3306", "db'2:3306", "$HOME:3306", "db2,db3:3306", "dö:3306"])
def test_host_that_haproxy_does_not_allow_is_left_out_with_a_warning(tmp_path, candidate):
    for _new_then_existing in range(2):
        assert f"leaves out {candidate}," in write(tmp_path, candidate)
        text = (tmp_path / "haproxy.cfg").read_text()
        assert candidate not in text
        assert "/route?servers=db1:3306\n" in text
