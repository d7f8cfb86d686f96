"""Reads the zones of Kubernetes nodes. They rarely change, so one request serves all clusters for some minutes."""

import logging
from collections.abc import Iterable
from datetime import datetime, timedelta
from http import HTTPStatus
from typing import Final

from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.planning.observed import ZONE_LABEL, dig

log = logging.getLogger(__name__)

_MAX_AGE: Final = timedelta(minutes=5)


class HostZones:
    """A cache of each host's zone."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._zones: dict[str, tuple[str | None, datetime]] = {}

    async def read(self, hosts: Iterable[str], now: datetime) -> dict[str, str | None]:
        """Return the zone of each host: '' if it has none, and None if the host cannot be read."""
        return {host: await self._zone(host, now) for host in sorted(hosts)}

    async def _zone(self, host: str, now: datetime) -> str | None:
        zone, read_at = self._zones.get(host, (None, None))
        if read_at is not None and now - read_at < _MAX_AGE:
            return zone
        try:
            body = await self._api.get("Node", None, host)
        except ApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:  # only the status needs zones, so the reconciliation goes on
                log.warning("could not read the zone of %s: %s", host, error)
                return zone
            zone = None
        else:
            zone = str(dig(body, "metadata", "labels", ZONE_LABEL) or "")
        # Forget the hosts that no pod uses any more: an autoscaler gives each new one another name.
        self._zones = {name: entry for name, entry in self._zones.items() if now - entry[1] < 2 * _MAX_AGE}
        self._zones[host] = zone, now
        return zone
