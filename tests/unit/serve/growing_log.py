"""A served log that grows while dumps follow it."""

from support.binlogs.make import UUID, Maker
from unit.serve.dumps import SERVER_ID, ServedLog, with_positions

from kingbus_node.binlog.constants import EventType
from kingbus_node.serve.dump.artificial import ArtificialEvents

MAKER = Maker()


class GrowingLog:
    """A log that grows by transactions and files."""

    def __init__(self, served: ServedLog) -> None:
        self.served = served
        self.number = 0
        self.files = 0
        self.position = 4
        self.file()

    def file(self) -> list[bytes]:
        """Begin the next file."""
        if self.files:
            self.append([MAKER.event(EventType.ROTATE, bytes(8) + b"next")])
        self.files += 1
        head = with_positions([MAKER.format_description(), MAKER.event(EventType.PREVIOUS_GTIDS, bytes(8))])
        self.served.importer.events(self.name, head)
        self.position = 4 + sum(map(len, head))
        self.served.registry.wake_all()
        return head

    @property
    def name(self) -> str:
        return f"binlog.{self.files:06}"

    def transaction(self) -> list[bytes]:
        """Append a transaction."""
        self.number += 1
        return self.append([MAKER.gtid(self.number), MAKER.query(b"DROP TABLE t")])

    def append(self, events: list[bytes]) -> list[bytes]:
        positioned = with_positions(events, self.position)
        self.position += sum(map(len, positioned))
        self.served.importer.append_events(positioned)
        self.served.registry.wake_all()
        return positioned

    def heartbeat(self, version: int = 1) -> bytes:
        return ArtificialEvents(SERVER_ID, version, True, self.name).heartbeat(self.position)

    def rotate(self) -> bytes:
        return ArtificialEvents(SERVER_ID, 1, True, self.name).rotate(4)


def gtid_range(first: int, last: int) -> str:
    return f"{UUID[:4].hex()}-{UUID[4:6].hex()}-{UUID[6:8].hex()}-{UUID[8:10].hex()}-{UUID[10:].hex()}:{first}-{last}"
