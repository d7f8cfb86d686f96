"""What a release has left on a server, recorded as the statements that it sent, and replayed on a fresh server."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pymysql
from pymysql.constants import CLIENT

from kingbus_node.dbserver.managed.polling import BOOT_TIME
from kingbus_node.demo.servers.instance import Server

_LOG_ENTRY = re.compile(r"^(?:\t|\d{6} [ \d]\d:\d\d:\d\d|\d{4}-\S+Z)\t *(\d+) ([A-Z][\w ]+)\t", re.MULTILINE)
_LEAVES_NOTHING = re.compile(r"(?i)\s*(SELECT|SHOW|KILL|SET GLOBAL general_log)\b")
_LOCK_CHECK = re.compile(r"IF\(GET_LOCK\(.*?'superseded'\)")  # it names the id of the command's session
_RECORDED_BOOT = re.compile(r'(?<=\\"boot\\": )\d{10}')  # another time would mean that the server has restarted


@contextmanager
def capture(server: Server, file: Path, **names: object) -> Iterator[None]:
    """Save the statements of root's sessions from the general log. `names` are the values that differ in each run."""
    log = server.directory / f"{file.name}.log"
    server.sql(f"SET GLOBAL general_log_file = '{log}' /*!80019 , GLOBAL log_raw = ON */, GLOBAL general_log = ON")
    yield
    server.sql("SET GLOBAL general_log = OFF")
    text = log.read_bytes().decode(errors="surrogateescape")
    for name, value in (names | {"port": server.port}).items():
        text = re.sub(rf"(?<!\d){re.escape(str(value))}(?!\d)", f"<{name}>", text)
    sessions, statements = set(), []
    for session, command, argument in zip(*[iter(_LOG_ENTRY.split(text)[1:])] * 3, strict=True):
        if command == "Connect" and argument.startswith("root@"):
            sessions.add(session)
        elif session in sessions and command in ("Query", "Init DB", "Quit") and not _LEAVES_NOTHING.match(argument):
            statements.append((session, command, argument.removesuffix("\n")))
    file.write_text(json.dumps(statements, indent=0))


def replay(server: Server, file: Path, **names: object) -> None:
    """Send the statements that `capture` has saved. An open transaction is rolled back, as after a kill."""
    names["port"] = server.port
    text = re.sub(r"<(\w+)>", lambda found: str(names.get(found[1], found[0])), file.read_text())
    text = _LOCK_CHECK.sub("''", _RECORDED_BOOT.sub(lambda _: str(int(server.value(BOOT_TIME))), text))
    login = {"host": "127.0.0.1", "port": server.port, "user": "root", "ssl_disabled": True, "autocommit": True}
    sessions = {}
    with ExitStack() as stack:
        for number, command, argument in json.loads(text):
            if number not in sessions:
                sessions[number] = pymysql.connect(**login, client_flag=CLIENT.MULTI_STATEMENTS, read_timeout=90)
                stack.callback(sessions[number]._force_close)
            if command == "Quit":
                sessions[number].close()
                continue
            statement = f"USE `{argument}`" if command == "Init DB" else argument
            with sessions[number].cursor() as cursor:
                cursor.execute(statement.encode(errors="surrogateescape"))
