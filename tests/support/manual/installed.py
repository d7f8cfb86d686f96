"""Running clusters that `kingbus source prepare` and `kingbus setup` have made, with their `cluster/` directory."""

from pathlib import Path

from kingbus_node.demo.servers.instance import Server
from support.manual.reader import Reader
from support.manual.shell import Shell


def install(shell: Shell, nodes: int = 1, prepare: str = "", **servers: Server) -> Reader:
    """Install one node or three on imitated hosts, with the shell's source as db1. `prepare`: further options."""
    reader, _ = _set_up(shell, nodes, prepare, servers)
    reader.type("cluster/install.sh\n. cluster/env")
    return reader


def trial(shell: Shell, nodes: int = 1, prepare: str = "", **servers: Server) -> Reader:
    """Like `install`, but the nodes read `cluster/HOST/`. Changes then cost less, since no host checks its files."""
    reader, printed = _set_up(shell, nodes, prepare, servers)
    commands = printed.partition("To try the cluster here, run:\n\n")[2].partition("\n\n")[0]
    if nodes == 1:
        commands = (
            "KINGBUS_NODE__DATA_DIR=$PWD/cluster/node-1/data kingbus node --config cluster/node-1/kingbus.yaml &\n"
            "until (exec 3<>/dev/tcp/node-1/8080) 2>/dev/null; do sleep 0.1; done\n"
            ". cluster/env\nkingbus init\nkingbus wait source"
        )
    reader.type(commands)
    return reader


def _set_up(shell: Shell, nodes: int, prepare: str, servers: dict[str, Server]) -> tuple[Reader, str]:
    reader = Reader(shell, db1=shell.source, **servers)
    hosts = " ".join(f"node-{number}.example" for number in range(1, nodes + 1))
    printed = reader.type(f"kingbus source prepare db1:3306 {prepare} || [ $? = 3 ]\nkingbus setup {hosts}")
    shell.use_files("cluster/token", "cluster/certs/ca.crt")
    return reader, printed


def machine(shell: Shell, number: int) -> Path:
    """Return the directory that stands for the root of a node's host."""
    return shell.directory / "machines" / f"{shell.network}{number}"


def contents(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def starts(shell: Shell) -> list[int]:
    """Return how often each installed node has been started."""
    return [len(file.read_text().split()) for file in sorted(shell.directory.glob("machines/*/starts"))]
