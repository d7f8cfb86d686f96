"""What mysqlbinlog -v says about a server's row events: the reference for ``kingbus binlogs search``."""

import re
from collections import Counter

from kingbus_node.demo.servers.instance import Server
from support.clients.raw import environment
from support.commands import run

_LINE = re.compile(
    rb"^# at (?P<at>\d+)\n#\d{6} [^\n]*\tGTID(?: (?P<mariadb>\d+-\d+-\d+))?"
    rb"|^SET @@SESSION.GTID_NEXT= '(?P<mysql>[^']*)'"
    rb"|^### (?P<kind>INSERT|UPDATE|DELETE)(?: INTO| FROM)? `(?P<database>[^`]*)`\.`(?P<table>[^`]*)`$",
    re.MULTILINE,
)


def logged_rows(server: Server, file: str) -> Counter[tuple[str, str, int, str, str]]:
    """Count a binlog file's rows by GTID, file, position, table and kind, in the order of the file."""
    command = (server.binaries.binlog, "--no-defaults", "--base64-output=decode-rows", "-v", server.data / file)
    counts: Counter[tuple[str, str, int, str, str]] = Counter()
    gtid, position = "", 0
    for line in _LINE.finditer(run(*command, text=False, env=environment()).stdout):
        position = int(line["at"] or position)
        gtid = (line["mariadb"] or line["mysql"] or gtid.encode()).decode()
        if line["kind"]:
            table = f"{line['database'].decode()}.{line['table'].decode()}"
            counts[gtid, file, position, table, line["kind"].decode().lower()] += 1
    return counts
