"""The typed cluster metadata reads what the releases stored, and writes the same JSON."""

from dataclasses import replace

import pytest

from kingbus_node.store.entry import Json
from kingbus_node.store.metadata import ForgottenDomain, Key, Metadata, Promotion, StoredSource, Writable
from kingbus_node.store.state import LogState

A, B = "db1:3306", "db2:3306"
SETTINGS = {"endpoints": [A], "tls": {"mode": "preferred"}, "stopped": False, "accept_missing": "", "switches": 2}
FIRST_SOURCE = {"flavor": "mysql", "version": "8.4.3", "identity": "uuid:a", "server_id": 1, "server_uuid": "a"}
FIRST_SOURCE |= {"checksum": "CRC32", "row_metadata": "MINIMAL", "since_file": 4}
FAILOVER = {"number": 1, "time": 9, "former": A, "to": B, "reason": "down", "automatic": True, "protected": False}
SAVED = {"id": "5f0c3a9e41b7", "server": A, "promotion": 1, "time": 9, "transactions": 1, "gtids": "0-1-7"}
STORED: list[tuple[str, str, Json]] = [
    ("cluster_uuid", "cluster_uuid", "028aba47"),
    ("source", "source", FIRST_SOURCE | {"clusters": "", "inherited": ""}),
    ("settings", "source_settings", SETTINGS),
    ("settings", "source_settings", SETTINGS | {"stopped": True, "given_up": [["0-1-7", "0-1-7,1-1-2"]]}),
    ("variables", "source_variables", {"identity": "uuid:a", "zlib": "eNqd"}),
    ("semi_sync", "semi_sync", True),
    ("other_acknowledgers", "other_acknowledgers", 2),
    ("gtid_mode", "gtid_mode", "OFF"),
    ("gtids_after_anonymous", "gtids_after_anonymous", ""),
    ("reset_file", "anew", 3),
    ("discarded", "given_up", ""),
    ("accepted_purged", "accepted_purged", {"2": "0-1-5"}),
    ("unlogged", "untold", "a:1-5"),
    ("forgotten_domains", "untold", {"1": ["1-1-2", "", 1, False]}),
    ("imports", "imports", [{"before": "", "after": "a:1", "executed": "", "at": 9, "history": None}]),
    ("archive", "archive", {"cluster": "c", "parts": [["e1cd", 1]]}),
    ("archive", "archive", {"cluster": "c", "parts": [["e1cd", 1]], "foreign": "file:///archive"}),
    ("archive_gap", "archive_hole", [9, "binlogs were purged"]),
    ("continued_archive", "continued_archive", ["e1cd", 2]),
    ("foreign_archives", "foreign_archives", ["e1cd"]),
    ("writers", "writers", ["a"]),
    ("filtered_replicas", "filtered_replicas", [["server-2", "orders"]]),
    ("promotion", "promotion", {"number": 1, "to": B, "former": A, "lossy": True, "automatic": False}),
    ("promotion_count", "promotions", 1),
    ("last_promotion", "finished_promotion", [1, B, A, 9]),
    ("last_lossy_promotion", "last_lossy_promotion", 2),
    ("promotion_requesters", "promotion_requesters", {"1": "dba@ops1 from 192.0.2.7"}),
    ("next_failover", "next_failover", FAILOVER),
    ("last_failover", "last_failover", FAILOVER),
    ("writable", "opened", False),
    ("writable", "opened", {"server": A}),
    ("writable", "opened", {"server": A, "closing": True}),
    ("next_sources", "next_sources", [B]),
    ("event_scheduler", "events", True),
    ("disabled_events", "resting_events", ["`shop`.`nightly`"]),
    ("protected", "protected", [A, B]),
    ("places", "places", {"db-0.db": {"host": "worker-1", "zone": "east"}}),
    ("leader_moves", "leader_moves", [3, 2, 1700000000]),
    ("starts_fenced", "begin_closed", [A]),
    ("skipped", "lack", [B]),
    ("repointing", "repointing", [B]),
    ("drained", "drained", [A]),
    ("boots", "unproven_boots", {A: [9, False]}),
    ("exact_boots", "exact_boots", {A: [9, True]}),
    ("channels", "upstreams", {B: ["n1", 3306, "repl", True, {"SSL_CA": "ca", "RETRY_COUNT": 0, "PERIOD": 0.5}]}),
    ("lossy_boots", "lossy_boots", {"db2:3306": 1000}),
    ("repeated_gtids", "repeated_gtids", {"db2:3306": "0-1-5"}),
    ("quick_skips", "quick_skips", {"db2:3306": "0-1-6"}),
    ("altered_tables", "altered_tables", {"count": 2, "tables": [[1, "", ""], [2, "d", "t"]], "gtids": ["0-1-6"]}),
    ("rows_only", "rows_only", ["0-1-6", False, 2]),
    ("open_statements", "open_statements", [2, [B]]),
    (
        "proofs",
        "proofs",
        {A: ["uuid:a", "source", 9, 2], B: ["b", "comparison", 9, 1], "c": ["", "upgrade", 0, 0]},
    ),
    (
        "behaviour",
        "behaviour",
        {"version": "8.4.2", "settings": {"time_zone": "UTC"}, "objects": {}, "unread": []}
        | {"logins": {}, "named_hosts": "", "offsets": {"time_zone": "+00:00"}},
    ),
    ("volatile_settings", "volatile_settings", ["time_zone"]),
    ("altered_tables", "altered_tables", {"count": 2, "tables": [[1, "", ""], [2, "shop", "orders"]]}),
    ("differences", "differences", {B: ["shop.orders"]}),
    ("comparisons", "comparisons", {"db2:3306": ["server_id:2", 1000]}),
    ("last_account", "upstream", ["n1", 3306, "repl", True]),
    ("known_sources", "server_ids", {"1": ["uuid:a", A]}),
    (
        "rejoins",
        "rejoins",
        {A: {"state": "failed", "promotion": 1, "time": 9, "reason": "r", "advice": "", "failures": 2}},
    ),
    ("read_route", "read_route", {"term": 7, "servers": {B: ["uuid:b", 1000, "192.0.2.2"]}}),
    ("uncopied_accounts", "uncopied_accounts", ["app@% (anonymous)"]),
    ("is_ready_standby", "is_ready_standby", True),
    (
        "takeover",
        "takeover",
        {"time": 9, "former": A, "to": B, "log_end": "0-1-5"}
        | {"confirmed": True, "from_cluster": False, "late_gtids": "0-1-6"},
    ),
    ("unrewound", "unrewound", [3, [A, B], [B]]),
    ("released_term", "released_term", 7),
    ("cut_off_nodes", "cut_off_nodes", ["n1:7401"]),
    ("probation", "probation", [1, 60]),
    ("source_starts", "source_starts", [A, 9, [5, 9]]),
    ("writable", "opened", {"server": "", "away": A}),
    ("saved_errant", "saved_errant", [SAVED | {"bytes": 300, "archive": None, "nodes": ["n1"], "dismissed": False}]),
]


@pytest.mark.parametrize(("attribute", "name", "stored"), STORED)
def test_stored_value_is_read_and_written_unchanged(attribute: str, name: str, stored: Json) -> None:
    assert getattr(Metadata, attribute).to(getattr(Metadata({name: stored}), attribute)) == {name: stored}


def test_every_key_has_a_pinned_value() -> None:
    assert {name for name, key in vars(Metadata).items() if isinstance(key, Key)} == {row[0] for row in STORED}


def test_fields_that_an_earlier_release_omits_have_defaults() -> None:
    metadata = Metadata({"source": FIRST_SOURCE, "untold": {"1": ["1-1-2", "", 1]}})
    assert (metadata.source.since_file, metadata.source.clusters, metadata.source.inherited) == (4, "", None)
    assert (metadata.forgotten_domains, metadata.unlogged) == ({"1": ForgottenDomain("1-1-2", "", 1, False)}, "")


def test_unknown_keys_survive_a_change() -> None:
    metadata = Metadata({"later": [1], "archive": {"cluster": "c", "parts": [], "later": 2}})
    assert metadata.archive is not None
    changed = metadata | Metadata.archive.to(replace(metadata.archive, foreign="url"))
    assert changed == {"later": [1], "archive": {"cluster": "c", "parts": [], "later": 2, "foreign": "url"}}


def test_fields_that_a_later_release_adds_are_ignored() -> None:
    metadata = Metadata({"promotion": {"number": 1, "to": B, "former": A, "later": 1}, "archive_hole": [9, "text", 1]})
    assert (metadata.promotion, metadata.archive_gap) == (Promotion(1, B, A), (9, "text"))


@pytest.mark.parametrize("stored", [True, 7, "text", [1], {"number": 1}, {"server": 1, "since_file": "1"}])
def test_value_of_another_type_reads_as_the_default(stored: Json) -> None:
    metadata = Metadata(dict.fromkeys(("promotion", "opened", "source", "protected"), stored))
    assert (metadata.promotion, metadata.writable, metadata.source, metadata.protected) == (
        None,
        None,
        StoredSource(),
        (),
    )


def test_default_removes_a_key() -> None:
    metadata = Metadata(Metadata.protected.to([A]) | Metadata.writable.to(Writable(A)))
    assert metadata | Metadata.protected.to([]) | Metadata.writable.to(None) == {}


def test_copies_of_the_state_share_the_parsed_values() -> None:
    state = LogState(metadata=Metadata({"source": FIRST_SOURCE}))
    assert state.copy().metadata.source is state.metadata.source
