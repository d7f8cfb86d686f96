"""The route table of the admin API. The server and the OpenAPI document are both built from it."""

import functools
import json

from aiohttp import web

from kingbus_node.admin import bodies
from kingbus_node.admin.auth import Access
from kingbus_node.admin.command_handlers import CommandHandlers
from kingbus_node.admin.openapi import BINLOG, LINES, Route, document, flat_object
from kingbus_node.admin.query_handlers import QueryHandlers
from kingbus_node.admin.verify import VerifyHandler
from kingbus_node.api.binlogs import ArchiveStatus, Binlog, BinlogPosition, PurgeResult, RepairResult
from kingbus_node.api.cluster import BootstrapResult, ConfigStatus, HistorySample, Member, Status
from kingbus_node.api.failover import DrainResult, Primary, PromotionResult, RejoinCheck
from kingbus_node.api.replicas import Replica, Serving
from kingbus_node.api.source import SourceDetails
from kingbus_node.api.standby import HandOverResult, TakeoverResult

_LOCAL = {"local": "true: return only this node's view, without querying the other nodes"}
_ALL = {"all": "true: include disconnected replicas, with their last known state"} | _LOCAL
_SERVERS = {
    "servers": "HOST:PORT of each server, with commas. The header Kingbus-Source names one of them, or none, as of "
    "the log entry in Kingbus-Index. Once the leader has confirmed the replicas that take reads, Kingbus-Readers "
    "lists them, or none, and Kingbus-Reader-Count counts them. If some of them should get no new sessions, "
    "Kingbus-Full-Readers lists those, and Kingbus-Open-Count counts the others. Kingbus-Read-Fallback is source or "
    "none. Kingbus-Away names the source while the nodes cannot find it at its address, and no promotion has begun. "
    "A node without quorum contact sends none of these headers"
}
_FILES = {
    "from": "begin with this file. The list is empty if there is no such file",
    "time": "begin with the last file that ends before this Unix time, or else with the oldest",
    "gtids": "leave out the files before the first that can have one of these GTIDs",
    "limit": "return at most this many files",
}
_ERRANT = {name: f"{field.description}; required" for name, field in bodies.ErrantUpload.model_fields.items()}
_FORGET = {"forget": "true: forget a disconnected replica that will not return, instead of disconnecting one"}


def table(queries: QueryHandlers, commands: CommandHandlers, verifier: VerifyHandler, secured: bool) -> list[Route]:
    """Return all routes. `secured` says whether ``/v1`` needs the bearer token on this node."""

    @functools.cache  # anyone may ask for it
    def openapi_text() -> str:
        return json.dumps(document(routes, secured=secured))

    async def openapi(_request: web.Request) -> web.Response:
        return web.json_response(text=openapi_text())

    new_leader = flat_object(
        leader=("string", "The name of the new leader."),
        warning=("string", "Present only if the leadership will move on to the source's zone."),
    )
    live = flat_object(live=("boolean", "Always true."))
    ready = flat_object(ready=("boolean", "Always true. A node that is not ready responds with 503."))
    primary = flat_object(primary=("boolean", "Always true. For any other server the response is 503."))
    start = {"from": "the position of an event: return the file's header, then the events from there on"}
    progress = {"progress": "true: with from_archive, respond after a second with the current step"}
    search = {
        "time": "find the first transaction that was committed at or after this Unix time",
        "microseconds": "the fraction of time",
        "gtid": "find this GTID",
    }
    routes = [
        Route("GET", "/", "Show the status page", queries.page, media="text/html", access=Access.PUBLIC),
        Route("GET", "/livez", "Check that the process is alive", queries.livez, live, access=Access.PUBLIC),
        Route("GET", "/readyz", "Check that this node can serve replicas", queries.readyz, ready, access=Access.PUBLIC),
        Route("GET", "/route", "Tell a load balancer where writes and reads go", queries.route, query=_SERVERS,
              access=Access.PUBLIC),
        Route("GET", "/metrics", "Get metrics in Prometheus text format", queries.metrics, media="text/plain",
              access=Access.PUBLIC),
        Route("GET", "/openapi.json", "Get the OpenAPI document", openapi, {"type": "object"}, access=Access.PUBLIC),
        Route("GET", "/v1/status", "Get health, members, source, GTID sets, replicas and storage", queries.status,
              Status, query=_ALL, by="all", access=Access.READ),
        Route("GET", "/v1/history", "Get the last hour of throughput and lag", queries.history, list[HistorySample],
              query=_LOCAL, by="all", access=Access.READ),
        Route("GET", "/v1/archive", "Get the archive's recoverable time range and errors", queries.archive,
              ArchiveStatus, query=_LOCAL, by="leader", access=Access.READ),
        Route("POST", "/v1/init", "Bootstrap a new cluster on this node", commands.init, BootstrapResult,
              bodies.BootstrapRequest, query=progress),
        Route("POST", "/v1/config/reload", "Put this node's changed configuration and users into effect now",
              commands.reload, ConfigStatus),
        Route("GET", "/v1/members", "List the members", queries.members, list[Member], query=_LOCAL, by="all",
              access=Access.READ),
        Route("POST", "/v1/members", "Add a member", commands.add_member, list[Member], bodies.NewMember, by="leader"),
        Route("DELETE", "/v1/members/{name}", "Remove a member", commands.remove_member, by="leader"),
        Route("POST", "/v1/leader/transfer", "Transfer leadership", commands.transfer, new_leader, bodies.Transfer,
              by="leader"),
        Route("PUT", "/v1/placement", "Report the hosts and zones of the nodes and servers", commands.set_places,
              body=bodies.PlacementRequest, by="leader"),
        Route("GET", "/v1/source", "Get the source's settings and replication status", commands.source, SourceDetails,
              by="leader", access=Access.READ),
        Route("PUT", "/v1/source", "Change the source's settings", commands.set_source, SourceDetails,
              bodies.SourceChanges, by="leader"),
        Route("POST", "/v1/source/stop", "Stop replication from the source", commands.stop_source, by="leader"),
        Route("POST", "/v1/source/start", "Resume replication from the source", commands.start_source, by="leader"),
        Route("POST", "/v1/source/switch", "Replicate from another server, after checking its GTID sets",
              commands.switch_source, SourceDetails, bodies.Switch, by="leader"),
        Route("GET", "/v1/source/primary", "Get the server that takes writes, and the candidates for promotion",
              commands.primary, Primary, by="leader", access=Access.READ),
        Route("GET", "/v1/source/primary/{server}", "Check that HOST:PORT is the server to write to: 200 or 503",
              queries.is_primary, primary, access=Access.PUBLIC),
        Route("POST", "/v1/source/promote", "Promote a candidate: switchover or failover", commands.promote,
              PromotionResult, bodies.Promotion, by="leader"),
        Route("POST", "/v1/source/take-over", "End a standby: promote one of its servers", commands.take_over,
              TakeoverResult, bodies.TakeoverRequest, by="leader"),
        Route("POST", "/v1/source/hand-over", "Fence the source, and become a standby of another cluster",
              commands.hand_over, HandOverResult, bodies.HandOverRequest, by="leader"),
        Route("POST", "/v1/source/drain", "Switch over from a server if possible, and fence it until it restarts",
              commands.drain, DrainResult, bodies.DrainRequest, by="leader"),
        Route("POST", "/v1/source/rejoin", "Make a former source a replica of the cluster", commands.rejoin,
              body=bodies.RejoinRequest, by="leader", former_path="/v1/source/readmit"),
        Route("POST", "/v1/source/rejoin/check", "Check that a server may be rewound or rebuilt, and change nothing",
              commands.check_rejoin, RejoinCheck, bodies.RejoinCheckRequest, by="leader"),
        Route("POST", "/v1/source/comparisons", "Record that a candidate was compared with the source",
              commands.record_comparison, body=bodies.ComparisonRequest, by="leader"),
        Route("POST", "/v1/source/errant", "Keep the errant transactions of a rewind by hand: the body is their binlog "
              "file of up to 1 GiB, or empty", commands.keep_errant, query=_ERRANT, by="leader"),
        Route("GET", "/v1/source/errant/{id}", "Download the errant transactions that a rewind has saved",
              queries.errant_file, media=BINLOG),
        Route("POST", "/v1/source/errant/{id}/dismiss", "End the alert about saved errant transactions",
              commands.dismiss_errant, by="leader"),
        Route("GET", "/v1/replicas", "List the replicas", queries.replicas, list[Replica], query=_ALL, by="all",
              access=Access.READ),
        Route("DELETE", "/v1/replicas/{id}", "Disconnect a replica", queries.kill_replica, query=_FORGET, by="all",
              former_query={"away": "forget"}),
        Route("DELETE", "/v1/replicas/{id}/filtered", "Forget that a replica was filtered, once its data is replaced",
              commands.forget_filtered, by="leader"),
        Route("GET", "/v1/serving", "Get the addresses and ids that a new replica needs", commands.serving, Serving,
              is_quiet=True),
        Route("GET", "/v1/binlogs", "List the binlog files", queries.binlogs, list[Binlog], query=_FILES,
              access=Access.READ),
        Route("GET", "/v1/binlogs/find", "Find a transaction's position by time or GTID", commands.find, BinlogPosition,
              query=search),
        Route("POST", "/v1/binlogs/purge", "Purge old binlog files", commands.purge, PurgeResult, bodies.PurgeRequest,
              by="leader"),
        Route("POST", "/v1/verify", "Check this node's log for corruption: JSON lines of progress, then the report",
              verifier.verify, media=LINES),
        Route("POST", "/v1/verify/repair", "Repair a corrupt segment with a copy from another node", commands.repair,
              RepairResult, bodies.RepairRequest, former_path="/v1/verify/mend"),
        Route("GET", "/v1/binlogs/{name}", "Download a binlog file as the source wrote it", queries.binlog, query=start,
              media=BINLOG),
    ]  # fmt: skip
    return routes
