"""Follows some tables with python-mysql-replication, and prints each commit's inserted rows (see ../followers.py)."""

import json
import sys
import time
import warnings
from contextlib import closing
from pathlib import Path

import pymysql
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.event import FormatDescriptionEvent, GtidEvent, MariadbGtidEvent, XidEvent
from pymysqlreplication.gtid import Gtid, GtidSet
from pymysqlreplication.row_event import WriteRowsEvent

warnings.filterwarnings("ignore", "'db' is deprecated", DeprecationWarning)  # the library's own use of PyMySQL

_FATAL_ERROR = 1236
_RETRY_SECONDS = 0.2


class Follower:
    """A reader and its checkpoint, which has the library's arguments for resuming after the last commit."""

    def __init__(self, settings):
        self._settings = settings
        self._login = {
            "host": "127.0.0.1",
            "port": int(settings["port"]),
            "user": settings["user"],
            "password": settings["password"],
            "ssl_disabled": True,
        }
        self._checkpoint = None

    def follow(self):
        """Read until the connection ends."""
        if self._checkpoint is None:
            self._checkpoint = self._find_start()
        uncommitted = []
        gtid = None
        with self._open(only_tables=self._settings["tables"].split(","), **self._checkpoint) as stream:
            for event in stream:
                if isinstance(event, GtidEvent | MariadbGtidEvent):
                    gtid = event.gtid
                    uncommitted.clear()  # the library may have reconnected within a transaction
                elif isinstance(event, WriteRowsEvent):
                    uncommitted += [{"table": event.table, "data": row["values"]} for row in event.rows]
                elif isinstance(event, XidEvent):
                    for change in uncommitted:
                        print(json.dumps(change), flush=True)
                    uncommitted.clear()
                    self._advance(stream, gtid)

    def _open(self, **options):
        server_id = int(self._settings["server_id"])
        return closing(BinLogStreamReader(self._login, server_id, blocking=True, resume_stream=True, **options))

    def _advance(self, stream, gtid):
        if "gtids" not in self._settings:
            self._checkpoint = {"log_file": stream.log_file, "log_pos": stream.log_pos}
            return
        gtids = gtid if stream.is_mariadb else str(GtidSet(stream.auto_position) + Gtid(gtid))
        # The library also reconnects by itself, with its table ids intact. It then uses its own attribute.
        self._checkpoint["auto_position"] = stream.auto_position = gtids

    def _find_start(self):
        settings = self._settings
        if "gtids" in settings:
            return {"auto_position": settings["gtids"], "is_mariadb": settings["flavor"] == "mariadb"}
        if "position" in settings:
            return {"log_file": settings["file"], "log_pos": int(settings["position"])}
        since = int(settings["time"])
        file = self._last_file_before(since) if "search" in settings else settings["file"]
        return {"log_file": file, "log_pos": 4, "skip_to_timestamp": since}

    def _last_file_before(self, since):
        with pymysql.connect(**self._login) as connection, connection.cursor() as cursor:
            cursor.execute("SHOW BINARY LOGS")
            files = [row[0] for row in cursor]
        for file in reversed(files):
            with self._open(log_file=file, log_pos=4, only_events=[FormatDescriptionEvent]) as stream:
                if stream.fetchone().timestamp < since:
                    return file
        return files[0]


def main():
    follower = Follower(dict(line.split("=", 1) for line in Path(sys.argv[1]).read_text().splitlines()))
    while True:
        try:
            follower.follow()
        except pymysql.OperationalError as error:
            if error.args[0] == _FATAL_ERROR:
                raise
            print("resuming after", error, file=sys.stderr, flush=True)
        time.sleep(_RETRY_SECONDS)


main()
