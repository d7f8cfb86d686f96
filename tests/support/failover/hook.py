"""Runs the shutdown hook that ``kingbus source drain --print hook`` prints."""

import os

from kingbus_node.cli.drain.command import render_hook
from kingbus_node.demo.servers.instance import Server
from support.commands import run


def run_hook(server: Server, *options: str, wait: int = 60, check: bool = True, **variables: str):
    """Run it with the server's own client, which reads no option file. By default, that logs in as root over TCP."""
    options = options or ("--no-defaults", "--host=127.0.0.1", f"--port={server.port}", "--user=root")
    environment = {
        "PATH": os.defpath,
        "KINGBUS_DRAIN_CLIENT": str(server.binaries.dump.with_name(client_name(server))),
        "KINGBUS_DRAIN_TIMEOUT": str(wait),
        "MYSQL_TEST_LOGIN_FILE": os.devnull,
        "MYSQL_UNIX_PORT": "server.sock",  # in the data directory
        **variables,
    }
    command = ("sh", "-c", render_hook("hook"), "kingbus-drain", *options)
    return run(*command, check=check, env=environment, cwd=server.data)


def client_name(server: Server) -> str:
    return "mysql" if server.binaries.dump.name.startswith("mysql") else "mariadb"
