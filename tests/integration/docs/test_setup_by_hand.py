"""Run the commands of docs/tasks/set-up-a-cluster-by-hand.md against a real source."""

import re

import pytest
from support.manual.documents import blocks
from support.manual.reader import Reader
from support.manual.shell import Shell

PAGE = "docs/tasks/set-up-a-cluster-by-hand.md"


@pytest.mark.long
def test_cluster_is_set_up_by_hand(shell: Shell) -> None:
    """`ssh` and `scp` act on one local directory per host. Everything else runs as documented."""
    reader = Reader(shell, db1=shell.source)
    reader.follow("docs/tasks/set-up-a-cluster.md", "## 1. Prepare the source")
    (distribute,) = blocks(PAGE, "## 1. Copy the files")
    (settings,) = blocks(PAGE, "## 2. Start the nodes", "yaml")
    (bootstrap,) = blocks(PAGE, "## 3. Bootstrap the cluster")
    fake_ssh = 'ssh() { [ "$1" = -n ] && "${@:3:$#-3}" "$2"; }; scp() { cp -r "${@:1:$#-1}" "${*: -1:1}"; }'
    distribute = re.sub(r"node-(\$?\w)\.example", rf"{shell.network}\1", distribute)
    shell.run(f"{fake_ssh}\n{distribute.replace('scp -r', 'scp').replace(':/etc/kingbus', '')}")
    assert (shell.directory / f"{shell.network}1").stat().st_mode & 0o777 == 0o700  # there are secrets in it
    shell.use_files("token", f"{shell.network}1/peer/ca.crt")
    for number in (1, 2, 3):
        here = f"{shell.network}{number}"
        own = settings.replace("0.0.0.0", here).replace("node-2.example", here).replace("node-2", f"node-{number}")
        own = own.replace("/var/lib/kingbus", "data").replace("db.example:3306", "127.0.0.1:3306")
        shell.run(f"cd {here}\ncat > kingbus.yaml <<END\n{own}END\nkingbus node --config kingbus.yaml &")
    for number in (1, 2, 3):
        shell.wait(f"node {number} to answer", number, node=f"node-{number}")
    reader.type(bootstrap.replace("/etc/kingbus", f"{shell.network}1"))
    shell.wait_voters(3)
    for number in (1, 2, 3):
        shell.wait(f"node {number} to serve", number, ready=True)
    reader.watch(PAGE, "## Check the result", until="^Healthy")
