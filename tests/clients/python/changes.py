"""Follows a binlog with python-mysql-replication, and prints each row change and statement (see ../cdc_tools.py).

The argument is a file of settings. The program stores its place after each commit, and resumes there after an error.
"""

import json
import sys
import time
import warnings
from pathlib import Path

import pymysql
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.event import GtidEvent, MariadbGtidEvent, QueryEvent, XidEvent
from pymysqlreplication.gtid import Gtid, GtidSet
from pymysqlreplication.row_event import DeleteRowsEvent, RowsEvent

warnings.filterwarnings("ignore", "'db' is deprecated", DeprecationWarning)  # the library's own use of PyMySQL

_PLACE = Path("place.json")
_FATAL_ERROR = 1236
_NO_GTIDS = "11111111-2222-3333-4444-555555555555:1"  # the library takes an empty set for "by position"


def _first_place(login, settings):
    """Return the library's arguments for reading from the start of the log."""
    if settings["by"] == "gtid":
        mariadb = settings["flavor"] == "mariadb"
        return {"auto_position": "" if mariadb else _NO_GTIDS, "is_mariadb": mariadb}
    with pymysql.connect(**login) as connection, connection.cursor() as cursor:
        cursor.execute("SHOW BINARY LOGS")
        return {"log_file": cursor.fetchone()[0], "log_pos": 4}


def _follow(login, place):
    stream = BinLogStreamReader(login, 5404, blocking=True, resume_stream=True, verify_checksum=True, **place)
    for event in stream:
        if isinstance(event, GtidEvent) and "auto_position" in place:
            known = GtidSet(place["auto_position"])
            gtid = Gtid(event.gtid)
            place["auto_position"] = str(known if gtid in known else known + gtid)
        elif isinstance(event, MariadbGtidEvent) and "auto_position" in place:
            place["auto_position"] = event.gtid
        elif isinstance(event, QueryEvent):
            print("statement:", " ".join(event.query.split()), flush=True)
        elif isinstance(event, RowsEvent):
            kind = "delete" if isinstance(event, DeleteRowsEvent) else "write"
            for row in event.rows:
                values = row.get("after_values") or row["values"]
                print(json.dumps({"table": event.table, "type": kind, "data": values}), flush=True)
        elif isinstance(event, XidEvent):
            if "log_file" in place:
                place = {"log_file": stream.log_file, "log_pos": stream.log_pos}
            partial = _PLACE.with_suffix(".partial")
            partial.write_text(json.dumps(place))
            partial.replace(_PLACE)


def main():
    settings = dict(line.split("=", 1) for line in Path(sys.argv[1]).read_text().splitlines())
    login = {"host": "127.0.0.1", "port": int(settings["port"]), "charset": "utf8mb4"}
    login |= {"user": settings["user"], "password": settings["password"]}
    while True:
        try:
            _follow(login, json.loads(_PLACE.read_text()) if _PLACE.exists() else _first_place(login, settings))
        except pymysql.OperationalError as error:
            if error.args[0] == _FATAL_ERROR:
                raise
            print("reconnecting after", error, file=sys.stderr, flush=True)
        time.sleep(0.2)


main()
