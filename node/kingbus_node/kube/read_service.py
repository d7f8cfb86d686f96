"""Keeps the read Service's EndpointSlice pointed at the replicas that take reads, or else at the source.

The log has the IP address at which each replica was identified, so DNS plays no part, and an election changes nothing.
"""

import logging
import statistics
from collections.abc import Callable, Mapping
from http import HTTPStatus

from kingbus_node.kube.api import ApiError, Json, ServiceApi
from kingbus_node.kube.source_service import Endpoints, Routing, SourceService
from kingbus_node.store.metadata import ReadServer
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

Readers = Callable[[], Mapping[str, ReadServer]]


class ReadService(SourceService):
    """Points the read Service at `readers`. While there are none, it follows `fallback` as the source Service would."""

    def __init__(self, slices: ServiceApi, name: str, fallback: Routing, readers: Readers) -> None:
        super().__init__(slices, name, fallback)
        self._readers = readers
        self._ips: Mapping[ReadServer, str | None] = {}  # of the slice's family, which can take a login to find
        self._is_missing = False

    @classmethod
    def beside(cls, source: SourceService, fallback: Routing, readers: Readers) -> ReadService:
        """Create the instance for the same cluster. An environment variable for its name would restart every pod."""
        return cls(source.slices, f"{source.name.removesuffix('-source')}-read", fallback, readers)

    def _target(self) -> object:
        return self._readers(), super()._target()

    def _sync(self, term: int) -> bool:
        try:
            return super()._sync(term)
        except ApiError as error:
            if error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
                raise
            if not self._is_missing:  # another application may have the name
                logger.warning("cannot update the Service for reads", extra={"service": self.name, "error": str(error)})
            self._is_missing = True
            return True

    def _endpoints(self, live: Json, recorded: str) -> Endpoints:
        readers = {Address.parse(name): reader for name, reader in self._readers().items()}
        if not readers:
            return super()._endpoints(live, recorded)
        port = statistics.mode(server.port for server in readers)  # a slice has one port for all its addresses
        self._ips = {
            reader: self._ips.get(reader) or self._in_family(live, server, reader.ip)
            for server, reader in readers.items()
            if server.port == port
        }
        return Endpoints(sorted(filter(None, self._ips.values())), port)
