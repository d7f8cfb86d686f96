"""The admin API's routes as typed methods. Where a route or a field has two names, it sends the one that all releases
know.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Final, cast
from urllib.parse import quote, urlencode

from kingbus_node.api import verification
from kingbus_node.api.binlogs import ArchiveStatus, Binlog, BinlogPosition, PurgeResult, RepairResult
from kingbus_node.api.cluster import BootstrapResult, ConfigStatus, Member, Status
from kingbus_node.api.connection import AdminConnection, AdminError
from kingbus_node.api.failover import (
    MAX_ERRANT_BYTES,
    DrainResult,
    Primary,
    PromotionResult,
    RejoinCheck,
    SavedErrant,
    errant_id,
)
from kingbus_node.api.placement import Place
from kingbus_node.api.replicas import Serving
from kingbus_node.api.source import SourceDetails
from kingbus_node.api.standby import HandOverResult, TakeoverResult
from kingbus_node.util.last_release import UPGRADE_ADVICE, is_too_old
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.typed_json import decode

COMMAND_TIMEOUT: Final = 200.0
"""Seconds. A command may have to wait for a new member or a new source."""
_PROBE_TIMEOUT: Final = 3.0

_BINLOG_PAGE: Final = 10  # files; the node downloads an object for each that is only in the archive
_MAX_QUERY: Final = 2000  # characters that fit into a URL, also when they are escaped
Download = AbstractContextManager[Callable[[int], bytes]]
"""Yields a function that reads up to n bytes, or b"" at the end."""


class AdminClient(AdminConnection):
    """A client of a cluster's admin API. Methods raise AdminError. Arguments are as in `admin.bodies`."""

    def _typed[T](self, kind: type[T], response: object) -> T:
        try:
            return cast("T", decode(kind, response, new_names=True))
        except TypeError as error:
            raise AdminError(f"{self.url} sent an unexpected response ({error}): is this a Kingbus node?") from error

    def _list[T](self, kind: type[T], response: object) -> Sequence[T]:
        return [self._typed(kind, item) for item in self._typed(list, response)]

    def _command(self, method: str, path: str, body: Mapping[str, object] | None = None) -> object:
        return self._send(method, path, body, COMMAND_TIMEOUT)

    # The cluster

    def status(self, *, local: bool = False, disconnected: bool = False) -> Status:
        """`local`: ask no other node. `disconnected`: list disconnected replicas too."""
        query = urlencode({name: "true" for name, is_set in (("local", local), ("all", disconnected)) if is_set})
        status = self._typed(Status, self._get(f"/v1/status?{query}".removesuffix("?")))
        if is_too_old(status.version):
            raise AdminError(f"{status.node} runs Kingbus {status.version}, which is too old. {UPGRADE_ADVICE}")
        return status

    def bootstrap(
        self,
        voters: int = 1,
        *,
        force_new_cluster: bool = False,
        from_archive: bool = False,
        continue_archive: bool = False,
        archive: str | None = None,
    ) -> BootstrapResult:
        """With `from_archive` or `continue_archive`, repeat the call while the result is ``fetching``."""
        body: dict[str, object] = {"force_new_cluster": True} if force_new_cluster else {"voters": voters}
        if from_archive:
            body |= {"from_archive": True, "archive": archive}
        if continue_archive:
            body["continue_archive"] = True
        path = "/v1/init?progress=true" if from_archive or continue_archive else "/v1/init"
        return self._typed(BootstrapResult, self._command("POST", path, body))

    def refuse_if_cluster_exists(self) -> None:
        """Refuse to bootstrap on the first node if one of the other given nodes belongs to a working cluster."""
        if len(self._urls) > 1 and self._leader_of(self.url) is not None:
            return  # it has a working cluster itself, and gives the right response
        for url in self._urls[1:]:
            if leader := self._leader_of(url):
                advice = Message(
                    f"add {self.url} to it with ",
                    suggest("members add", "ADDRESS"),
                    ". To bootstrap a separate cluster, give only that node in --admin",
                )
                raise AdminError(f"{url} belongs to a working cluster, led by {leader}", advice=advice)

    def _leader_of(self, url: str) -> str | None:
        """Return the leader of a node's cluster, or None if the node is unreachable, out of date or has no leader."""
        node = self.at(url, timeout=_PROBE_TIMEOUT)
        with suppress(AdminError):
            leader = node.status(local=True).leader
            return None if node.stale else leader
        return None

    def reload_config(self) -> ConfigStatus:
        return self._typed(ConfigStatus, self._send("POST", "/v1/config/reload"))

    def members(self) -> Sequence[Member]:
        return self._list(Member, self._get("/v1/members"))

    def add_member(self, address: str, name: str, role: str, priority: int) -> Sequence[Member]:
        body = {"address": address, "name": name, "role": role, "priority": priority}
        return self._list(Member, self._command("POST", "/v1/members", body))

    def remove_member(self, name: str) -> None:
        self._command("DELETE", f"/v1/members/{_segment(name)}")

    def transfer_leadership(self, to: str | None = None) -> str:
        """Return the new leader's name."""
        return str(self._typed(dict, self._command("POST", "/v1/leader/transfer", {"to": to})).get("leader"))

    def set_places(self, places: Mapping[str, Place]) -> None:
        """Replace the reported places. Each key is the host in a node's Raft address or in a server's address."""
        body = {name: {"host": place.host, "zone": place.zone} for name, place in places.items()}
        self._command("PUT", "/v1/placement", {"places": body})

    # The source, and the managed servers

    def source(self) -> SourceDetails:
        return self._typed(SourceDetails, self._get("/v1/source"))

    def set_source(self, changes: Mapping[str, object]) -> SourceDetails:
        return self._typed(SourceDetails, self._command("PUT", "/v1/source", changes))

    def switch_source(self, changes: Mapping[str, object]) -> SourceDetails:
        return self._typed(SourceDetails, self._command("POST", "/v1/source/switch", changes))

    def stop_source(self) -> None:
        self._command("POST", "/v1/source/stop")

    def start_source(self) -> None:
        self._command("POST", "/v1/source/start")

    def primary(self) -> Primary:
        return self._typed(Primary, self._get("/v1/source/primary"))

    def promote(self, to: str | None, *, accept_loss: bool = False, dry_run: bool = False) -> PromotionResult:
        body = {"to": to, "accept_loss": accept_loss, "dry_run": dry_run}
        return self._typed(PromotionResult, self._command("POST", "/v1/source/promote", body))

    def take_over(
        self, to: str | None, *, application_stopped: bool = False, accept_loss: bool = False, dry_run: bool = False
    ) -> TakeoverResult:
        body = {"to": to, "application_stopped": application_stopped, "accept_loss": accept_loss, "dry_run": dry_run}
        return self._typed(TakeoverResult, self._command("POST", "/v1/source/take-over", body))

    def hand_over(self, *, dry_run: bool = False, accept_loss: bool = False) -> HandOverResult:
        body = {"dry_run": dry_run, "accept_loss": accept_loss}
        return self._typed(HandOverResult, self._command("POST", "/v1/source/hand-over", body))

    def drain(self, server: str, seconds: float, *, undo: bool = False) -> DrainResult:
        """`seconds` is the timeout."""
        return self._typed(
            DrainResult, self._send("POST", "/v1/source/drain", {"server": server, "undo": undo}, seconds)
        )

    def rejoin(self, server: str, *, provisioning: bool = False) -> None:
        self._command("POST", "/v1/source/rejoin", {"server": server, "provisioning": provisioning})

    def check_rejoin(self, server: str, identity: str, server_id: int) -> RejoinCheck:
        body = {"server": server, "identity": identity, "server_id": server_id}
        return self._typed(RejoinCheck, self._command("POST", "/v1/source/rejoin/check", body))

    def record_comparison(
        self,
        identity: str,
        seconds: float,
        *,
        equal: bool,
        clear_mark: bool,
        uncopied_accounts: Sequence[str] | None = None,
    ) -> None:
        """Only a standby has `uncopied_accounts`."""
        body: dict[str, object] = {"identity": identity, "seconds": seconds, "equal": equal, "clear_mark": clear_mark}
        if uncopied_accounts is not None:
            body["uncopied_accounts"] = list(uncopied_accounts)
        self._command("POST", "/v1/source/comparisons", body)

    def saved_errant(self) -> Sequence[SavedErrant]:
        """Return this part of the status, to which `last_json` is reduced too."""
        self.last_json = self._typed(dict, self._get("/v1/status?local=true")).get("saved_errant")
        return self._list(SavedErrant, self.last_json)

    def keep_errant(self, path: Path, server: str, gtids: str, transactions: int) -> str:
        """Hand the cluster a file of errant transactions, and return its ID. One that is too large is only listed."""
        with path.open("rb") as file:
            file_id = errant_id(file)
        query = urlencode({"id": file_id, "server": server, "gtids": gtids[:1000], "transactions": transactions})
        body = path if path.stat().st_size <= MAX_ERRANT_BYTES else None
        self._request("POST", f"/v1/source/errant?{query}", body, COMMAND_TIMEOUT)
        return file_id

    def download_errant(self, file_id: str) -> Download:
        return self._stream(f"/v1/source/errant/{_segment(file_id)}", COMMAND_TIMEOUT)

    def dismiss_errant(self, file_id: str) -> None:
        self._command("POST", f"/v1/source/errant/{_segment(file_id)}/dismiss")

    # Replicas

    def serving(self) -> Serving:
        return self._typed(Serving, self._get("/v1/serving"))

    def disconnect_replica(self, replica: str) -> None:
        self._send("DELETE", f"/v1/replicas/{_segment(replica)}")

    def forget_replica(self, replica: str) -> None:
        self._send("DELETE", f"/v1/replicas/{_segment(replica)}?forget=true")

    def forget_filtered(self, replica: str) -> None:
        self._command("DELETE", f"/v1/replicas/{_segment(replica)}/filtered")

    # Binlogs, the log and the archive

    def binlogs(self, seconds: float | None = COMMAND_TIMEOUT) -> Sequence[Binlog]:
        """`seconds` is the timeout. None selects the client's own, which gives up sooner on a node that hangs."""
        return self._list(Binlog, self._get("/v1/binlogs", seconds))

    def binlog(self, name: str, seconds: float | None = COMMAND_TIMEOUT) -> Binlog | None:
        """Return one file; None if there is no such file. `seconds` is as for `binlogs`."""
        return next(iter(self._binlog_page({"from": name, "limit": 1}, seconds)), None)

    def binlogs_from(
        self, first: str | None = None, *, time: int | None = None, gtids: str | None = None
    ) -> Iterator[Binlog]:
        """Yield the files from the one called `first`, or from one before a Unix `time` or before `gtids`, or else all.
        The node lists a few at a time, so it reads only those from the archive that the caller comes to.
        """
        query = {"from": first, "time": time, "gtids": gtids if gtids and len(gtids) <= _MAX_QUERY else None}
        page = self._binlog_page({**query, "limit": _BINLOG_PAGE})
        while len(page) == _BINLOG_PAGE:
            *closed, last = page  # the last one may still grow, so it is listed again with its successors
            yield from closed
            if not (page := self._binlog_page({"from": last.name, "limit": _BINLOG_PAGE})):
                raise AdminError(f"{last.name} was purged before it could be read: try again")
        yield from page

    def _binlog_page(self, query: Mapping[str, object], seconds: float | None = COMMAND_TIMEOUT) -> Sequence[Binlog]:
        given = urlencode({key: value for key, value in query.items() if value is not None}, quote_via=quote)
        return self._list(Binlog, self._get(f"/v1/binlogs?{given}", seconds))

    def find_gtid(self, gtid: str) -> BinlogPosition:
        return self._find({"gtid": gtid})

    def find_time(self, when: float) -> BinlogPosition:
        """Return the first transaction that was committed at or after a Unix time."""
        seconds, microseconds = divmod(round(when * 1_000_000), 1_000_000)
        return self._find({"time": seconds, "microseconds": microseconds})

    def _find(self, query: Mapping[str, object]) -> BinlogPosition:
        path = f"/v1/binlogs/find?{urlencode(query, quote_via=quote)}"
        return self._typed(BinlogPosition, self._get(path, COMMAND_TIMEOUT))

    def download_binlog(self, file: str, start: int = 4, seconds: float | None = COMMAND_TIMEOUT) -> Download:
        """Download a file's header, and its events from the position `start` on. `seconds` is as for `binlogs`."""
        return self._stream(f"/v1/binlogs/{_segment(file)}" + ("" if start == 4 else f"?from={start}"), seconds)

    def purge(
        self, to: str | None, before: float | None, *, dry_run: bool = False, keep_archived: bool = False
    ) -> PurgeResult:
        body = {"to": to, "before": before, "dry_run": dry_run, "keep_archived": keep_archived}
        return self._typed(PurgeResult, self._command("POST", "/v1/binlogs/purge", body))

    def verify_log(self, seconds: float, progress: Callable[[int, int], None]) -> verification.Report:
        """Call `progress` with the checked and the total bytes. `seconds` is the timeout between two calls."""
        report = None
        for line in self._lines("POST", "/v1/verify", seconds):
            match line:
                case {"checked": int(checked), "total": int(total)}:
                    progress(checked, total)
                case {"error": error}:
                    raise AdminError(f"{self.url}: {error}")
                case _:
                    report = self.last_json = line
        if report is None:
            raise AdminError(f"{self.url}: the response was cut short. Try again")
        return self._typed(verification.Report, report)

    def repair(self, segment: str, seconds: float) -> RepairResult:
        return self._typed(RepairResult, self._send("POST", "/v1/verify/repair", {"segment": segment}, seconds))

    def archive(self) -> ArchiveStatus:
        return self._typed(ArchiveStatus, self._get("/v1/archive"))


def _segment(name: str) -> str:
    return quote(name, safe="")
