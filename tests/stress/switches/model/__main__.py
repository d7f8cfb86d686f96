"""Follows a binlog, saves its place only now and then, and resumes from there after an error."""

import json
import struct
import sys
import time
from collections import deque
from contextlib import closing
from pathlib import Path
from random import Random

import pymysql
from pymysql.constants import COMMAND

from stress.switches.model.dump import Dump, Place
from stress.switches.model.gtids import MariadbGtids, MysqlGtids

_FATAL_ERROR = 1236
_RETRY_SECONDS = 0.2
_HEARTBEAT_NANOSECONDS = 200_000_000
_SAVED_COMMITS = 1 / 40
_SAVED_FILE_STARTS = 1 / 4
_THROUGH_GTID = 0x04
_EVENT = 0  # the first byte of a packet


class Reader:
    """A reader and its checkpoint. After it has resumed, it must get the rows since the checkpoint again."""

    def __init__(self, settings):
        self._settings = settings
        self._server_id = int(settings["server_id"])
        self._random = Random(self._server_id)
        self._is_mariadb = settings["flavor"] == "mariadb"
        self._by_gtid = "gtids" in settings
        gtids = MariadbGtids if self._is_mariadb else MysqlGtids
        if self._by_gtid:
            self._checkpoint = Place("", 4, gtids.parse(settings["gtids"]), has_all_gtids=True)
        else:
            self._checkpoint = Place(settings["file"], int(settings["position"]), gtids(), has_all_gtids=False)
        self._unsaved_rows = []

    def follow(self):
        """Read until the connection ends."""
        dump = Dump(self._checkpoint, self._settings["tables"].split(","), by_gtid=self._by_gtid)
        replayed = deque(self._unsaved_rows)
        with closing(self._connect()) as connection:
            self._request_dump(connection)
            while (packet := connection._read_packet().get_all_data())[0] == _EVENT:
                boundary = dump.take(packet[1:])
                if boundary is None:
                    continue
                for row in boundary.rows:
                    self._deliver(row, replayed)
                if self._random.random() < (_SAVED_FILE_STARTS if boundary.place.position == 4 else _SAVED_COMMITS):
                    self._checkpoint = boundary.place
                    self._unsaved_rows = list(replayed)

    def _deliver(self, row, replayed):
        if replayed:
            expected = replayed.popleft()
            assert row == expected, f"after resuming from {self._checkpoint}, {row} arrives instead of {expected}"
        else:
            print(json.dumps(row), flush=True)
            self._unsaved_rows.append(row)

    def _connect(self):
        settings = self._settings
        login = {"port": int(settings["port"]), "user": settings["user"], "password": settings["password"]}
        connection = pymysql.connect(host="127.0.0.1", **login, ssl_disabled=True, defer_connect=True)
        connection._connect_attrs = {"_client_name": settings["library"]} if "library" in settings else {}
        connection.connect()
        return connection

    def _request_dump(self, connection):
        start = self._checkpoint
        connection.query("SET @master_binlog_checksum = 'CRC32'")
        connection.query(f"SET @master_heartbeat_period = {_HEARTBEAT_NANOSECONDS}")
        if self._is_mariadb:
            connection.query("SET @mariadb_slave_capability = 4")
        if self._is_mariadb and self._by_gtid:
            connection.query(f"SET @slave_connect_state = '{start.gtids}'")
        if "registers" in self._settings:
            connection._execute_command(COMMAND.COM_REGISTER_SLAVE, struct.pack("<I13x", self._server_id))
            connection._read_packet()
        if self._by_gtid and not self._is_mariadb:
            gtids = start.gtids.encode()
            request = struct.pack("<HIIQI", _THROUGH_GTID, self._server_id, 0, 4, len(gtids)) + gtids
            connection._execute_command(COMMAND.COM_BINLOG_DUMP_GTID, request)
        else:
            file, position = ("", 4) if self._by_gtid else (start.file, start.position)
            request = struct.pack("<IHI", position, 0, self._server_id) + file.encode()
            connection._execute_command(COMMAND.COM_BINLOG_DUMP, request)


def main():
    reader = Reader(dict(line.split("=", 1) for line in Path(sys.argv[1]).read_text().splitlines()))
    while True:
        try:
            reader.follow()
        except pymysql.OperationalError as error:
            if error.args[0] == _FATAL_ERROR:
                raise
            print("resuming after", error, file=sys.stderr, flush=True)
        time.sleep(_RETRY_SECONDS)


main()
