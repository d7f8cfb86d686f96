"""A `cluster/` directory that a release wrote, under the working tree's commands."""

import re
from pathlib import Path

import pytest
from support.manual.installed import contents, machine, starts
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.paths import ROOT
from support.testbeds.fixtures import Pool
from support.tools import cache_directory

from compatibility.observe import MARIADB
from compatibility.recording import INSTALLED_PORT, extract, replace_in_scripts
from compatibility.statements import replay
from compatibility.versions import (
    BEFORE_CLONES,
    BEFORE_UNDO,
    LATEST,
    WITH_TUNING,
    WITH_UNDO,
    earlier_ones_long,
    released_code,
)
from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.releases import locked


@pytest.fixture
def shell(pool: Pool, tmp_path: Path):
    # The recorded certificates name the host, whose address follows from this port. So test runs take turns.
    with locked(cache_directory() / "released-directory.lock"):
        shell = Shell(tmp_path, pool.server(MARIADB, port=INSTALLED_PORT))
        yield shell
        shell.end()
        pool.close()


def install(shell: Shell, release: str) -> tuple[Reader, str, Path, Path]:
    """Start the one node that the release has set up. Return the reader, the host, `cluster/` and its /etc/kingbus.

    Only a node of the last release stays as it is. An older one is upgraded.
    """
    reader, host = Reader(shell, db1=shell.source), f"{shell.network}1"
    extract(release, shell.directory, "cluster")
    replace_in_scripts(shell.directory, "<directory>", str(shell.directory))
    replay(shell.source, shell.directory / "source.json")
    if release == LATEST:
        (machine(shell, 1) / "release").write_text(str(released_code(LATEST)))
    shell.use_files("cluster/token" if release in WITH_UNDO else f"cluster/{host}/token", "cluster/certs/ca.crt")
    reader.type(f"ssh -n root@{host} 'systemctl start kingbus'\nexport KINGBUS_ADMIN=https://{host}:8080\nkingbus init")
    return reader, host, shell.directory / "cluster", machine(shell, 1) / "etc/kingbus"


def test_setup_writes_every_file_that_the_latest_release_wrote(pool: Pool, tmp_path: Path) -> None:
    def written(name: str, code: Path) -> set[str]:
        source = pool.server(MARIADB)
        candidate = pool.server(MARIADB)
        (tmp_path / name).mkdir()
        shell = Shell(tmp_path / name, source)
        try:
            Reader(shell, db1=source, db2=candidate).type(
                f"export PYTHONPATH={code}\n"
                "kingbus source prepare db1:3306 --candidate db2:3306 || [ $? = 3 ]\n"
                "kingbus setup node-1.example node-2.example node-3.example"
            )
        finally:
            shell.end()
        cluster = shell.directory / "cluster"
        names = (str(path.relative_to(cluster)) for path in cluster.rglob("*"))
        return {re.sub(r"-\d+\.sql$", "-PORT.sql", name.replace(shell.network, "node-")) for name in names}

    released = written("old", released_code(LATEST))
    assert released >= {"haproxy.cfg", "node-1/kingbus.yaml"}
    assert released - written("new", ROOT / "node") == set()


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", earlier_ones_long(WITH_UNDO))
def test_shared_directory_of_a_release_is_applied(shell: Shell, release: str) -> None:
    reader, host, cluster, etc = install(shell, release)
    started = starts(shell)
    shared, files = cluster / "kingbus.yaml", set(cluster.rglob("*"))
    shared.write_text(shared.read_text() + "storage: {retention: {max_age: 90d}}\n")
    (cluster / "repl.password").write_text("changed")
    reader.type(f"kingbus setup {host}\n. cluster/env\nkingbus config apply")
    assert "90d" in (etc / "kingbus.yaml").read_text()
    connect(3306, host=host, user="repl", password="changed").close()
    unused_links = {cluster / host / "shared.yaml"} if release in BEFORE_CLONES else set()
    assert files - set(cluster.rglob("*")) == unused_links

    if release in WITH_TUNING:
        token = (etc / "read-token").read_text()
        reader.type("kingbus passwords rotate read-token")
        assert (etc / "read-token").read_text() == (cluster / "read-token").read_text() != token

    own = cluster / host / "kingbus.yaml"
    own.write_text(own.read_text().replace("90d", "91d"))
    reader.type("kingbus config apply")
    assert "91d" in (etc / "kingbus.yaml").read_text()
    shared.write_text(shared.read_text().replace("91d", "92d"))
    reader.type("kingbus config apply")
    assert ["92d" in path.read_text() for path in (own, etc / "kingbus.yaml")] == [True, True]
    assert starts(shell) == started


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", BEFORE_UNDO)
@pytest.mark.long(but=BEFORE_UNDO[-1])
def test_directory_of_a_release_works_with_its_recipe_and_is_converted(shell: Shell, release: str) -> None:
    reader, host, cluster, etc = install(shell, release)
    own = cluster / host / "kingbus.yaml"
    own.write_text(own.read_text() + "# The auditors want 90 days\nstorage: {retention: {max_age: 90d}}\n")
    (cluster / host / "repl.password").write_text("changed")
    before = contents(cluster), contents(etc.parent)
    assert f"-- Update {host}: " in reader.type("kingbus config apply --dry-run")
    assert (contents(cluster), contents(etc.parent)) == before
    reader.type(f"kingbus setup {host}\ncluster/update.sh\n. cluster/env")
    assert "90d" in (etc / "kingbus.yaml").read_text()
    assert "source:" in own.read_text()
    assert starts(shell) == [1]

    reader.type("kingbus config apply\nkingbus config check --config cluster/kingbus.yaml\nkingbus config check")
    assert "90d" in (cluster / "kingbus.yaml").read_text()
    assert "# The auditors want 90 days\nstorage:" in own.read_text()
    assert (cluster / "repl.password").read_text() == "changed"
    (cluster / "repl.password").write_text("again")
    reader.type("cluster/update.sh")
    connect(3306, host=host, user="repl", password="again").close()
    assert starts(shell) == [1]
