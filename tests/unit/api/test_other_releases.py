"""The admin API's client reads the responses of older and of newer nodes."""

from dataclasses import MISSING, fields, is_dataclass

import pytest
from unit.admin.fakes import STATUS
from unit.cli.runner import run

from kingbus_node.api import binlogs, cluster, failover, findings, problem_parts, replicas, source
from kingbus_node.api.client import AdminClient
from kingbus_node.api.cluster import Status
from kingbus_node.api.connection import AdminError
from kingbus_node.api.failover import AutomaticRejoin
from kingbus_node.util.typed_json import decode, encode

REQUIRED = {
    "ArchiveStatus": 0, "AutomaticRejoin": 3, "BackupVerification": 4, "Binlog": 3, "BinlogPosition": 4,
    "BootstrapResult": 2, "Candidate": 3, "ConfigStatus": 2, "CopyProgress": 3, "DrainResult": 3, "Finding": 1,
    "Gtid": 2, "Health": 2, "HistorySample": 6, "LastFailover": 6, "LastPromotion": 3, "Member": 5,
    "MissingTransactions": 6, "NextFailover": 2, "Primary": 4, "PromotionResult": 3, "Protection": 1, "PurgeResult": 3,
    "QueryConnections": 2, "ReaderAtRisk": 3, "RejoinCheck": 4, "RepairResult": 2, "Replica": 12, "SavedErrant": 9,
    "ServerHealth": 3, "Serving": 4, "Source": 7, "SourceDetails": 2, "SourceRetention": 7, "SourceSettings": 9,
    "Status": 12, "Step": 1, "Storage": 5, "UserFilter": 3, "WayToContinue": 2, "MessagePart": 0,
    "ProblemParts": 2,
}  # fmt: skip
"""The number of fields that each type has had since the first release that sends it. None of these may grow."""
REJOIN = {"state": "rebuilding", "promotion": 1, "time": 2}


def respond(monkeypatch, **changes):
    monkeypatch.setattr(AdminClient, "_get", lambda *_: encode(STATUS) | changes)


def test_new_fields_have_defaults():
    modules = (binlogs, cluster, failover, findings, problem_parts, replicas, source)
    types = {name: kind for module in modules for name, kind in vars(module).items() if is_dataclass(kind)}
    required = {name: sum(field.default is MISSING for field in fields(types[name])) for name in REQUIRED}
    assert required == REQUIRED


def test_status_shows_names_that_only_a_newer_node_knows(monkeypatch):
    respond(
        monkeypatch,
        role="observer",
        source=encode(STATUS.source) | {"state": "paused", "commits_wait_for": "network"},
        verdict={"state": "recovering", "text": "wait"},
        servers=[{"server": "db1:3306", "role": "delayed", "state": "up", "rejoin": REJOIN}],
        new_field=1,
    )
    code, printed, _ = run("http://127.0.0.1:1", "status")
    assert code == 0
    assert all(name in printed for name in ("observer", "paused", "Recovering"))
    state = AdminClient(["http://127.0.0.1:1"]).status().servers[0].rejoin.state
    assert (state, str(state), state.is_closed) == ("rebuilding", "rebuilding", False)


def test_stored_records_refuse_unknown_names():
    with pytest.raises(TypeError):
        decode(AutomaticRejoin, REJOIN)
    with pytest.raises(TypeError):
        decode(Status, encode(STATUS) | {"role": "observer"})


def test_response_of_another_type_is_an_error(monkeypatch):
    respond(monkeypatch, role=1)
    with pytest.raises(AdminError, match="unexpected response"):
        AdminClient(["http://127.0.0.1:1"]).status()
