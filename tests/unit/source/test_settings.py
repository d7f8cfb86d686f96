"""Source settings in the cluster metadata: initialized once, changed by proposals, without secrets."""

import json
from pathlib import Path

import pytest

from kingbus_node.config.loader import ConfigError, parse
from kingbus_node.config.schema import Config
from kingbus_node.source import settings
from kingbus_node.store.entry import Json
from kingbus_node.store.metadata import Metadata, StoredSettings
from kingbus_node.util.addresses import Address

DB1 = Address("db1", 3306)


def config(**source: object) -> Config:
    document = {
        "source": {
            "endpoints": ["db1:3306"], "user": "repl", "password_file": "pw",
            "tls": {"mode": "verify-ca", "ca": "ca.pem"}, "retry": {"initial": "1s", "max": "5s"}, **source,
        }
    }  # fmt: skip
    return parse(document, Path("/etc/kingbus"), {})


def as_metadata(value: StoredSettings) -> Metadata:
    return Metadata(json.loads(json.dumps(Metadata.settings.to(value))))


def test_config_file_applies_when_log_has_no_settings() -> None:
    ours = config()
    assert settings.effective_settings(ours, Metadata()) == ours.source
    assert not Metadata().settings.stopped


def test_seed_matches_config_and_omits_secrets_and_paths() -> None:
    ours = config()
    seed = settings.seed(ours)
    assert settings.effective_settings(ours, as_metadata(seed)) == ours.source
    assert "/etc" not in json.dumps(Metadata.settings.to(seed))
    assert "pw" not in json.dumps(Metadata.settings.to(seed))


def test_stored_settings_win_but_paths_come_from_config_file() -> None:
    known = as_metadata(settings.seed(config(endpoints=["db2:3307", "db3:3308"], user="other")))
    found = settings.effective_settings(config(), known)
    assert found.endpoints == (Address("db2", 3307), Address("db3", 3308))
    assert found.user == "other"
    assert found.password_file == Path("/etc/kingbus/pw")
    assert found.tls.ca == Path("/etc/kingbus/ca.pem")


def test_overridden_config_file_values_are_reported() -> None:
    known = as_metadata(settings.seed(config()))
    assert settings.override_warnings(config(), known) == []
    assert settings.override_warnings(config(), Metadata()) == []
    (sentence,) = settings.override_warnings(config(endpoints=["db9:3306"]), known)
    assert sentence.startswith("source.endpoints is db9:3306 in the configuration file, but the cluster uses db1:3306")


def test_start_that_a_reset_has_chosen_is_not_reported() -> None:
    known, current = as_metadata(settings.seed(config())), config(start="current")
    assert len(settings.override_warnings(current, known)) == 1
    assert settings.override_warnings(current, known | Metadata.reset_file.to(3)) == []


def test_change_keeps_other_settings() -> None:
    known = as_metadata(settings.seed(config()))
    after = settings.with_changes(config(), known, {"semi_sync": False, "retry": {"max": "20s"}})
    found = settings.effective_settings(config(), as_metadata(after))
    assert (found.semi_sync, found.retry.initial, found.retry.max) == (False, 1.0, 20.0)
    assert found.endpoints == (Address("db1", 3306),)
    again = settings.with_changes(config(), as_metadata(after), {"tls": {"mode": "verify-identity"}})
    assert settings.effective_settings(config(), as_metadata(again)).tls.mode == "verify-identity"
    assert settings.effective_settings(config(), as_metadata(again)).retry.max == 20.0


@pytest.mark.parametrize(
    ("change", "told"),
    [
        ({"endpoints": []}, "source.endpoints"),
        ({"endpoints": ["no where"]}, "source.endpoints.0: 'no where': expected an address"),
        ({"server_id": 0}, "source.server_id: 0: expected"),
        ({"server_id": 101}, "source.server_id and serve.server_id are both 101"),
        ({"password_file": "/x"}, "password_file: expected one of endpoints"),
        ({"password": "hunter2"}, "password: expected one of endpoints"),
        ({"tls": {"ca": "/x"}}, "tls: expected only mode"),
        ({"tls": {"mode": "REQUIRED"}}, "tls.mode: required: expected verify-ca or stricter"),
        ({"get_public_key": True}, "get_public_key: expected one of endpoints"),
        ({"public_key_file": "/x"}, "public_key_file: expected one of endpoints"),
        ({"retry": {"initial": "1m"}}, "is longer than source.retry.max"),
    ],
)
def test_invalid_change_is_rejected_naming_its_key(change: dict[str, Json], told: str) -> None:
    with pytest.raises(ConfigError) as refused:
        settings.with_changes(config(), as_metadata(settings.seed(config())), change)
    assert told in str(refused.value)
    assert "hunter2" not in str(refused.value)


def test_stored_settings_cannot_weaken_configured_tls_mode() -> None:
    lax = settings.seed(config(tls={"mode": "disabled"}))
    ours = config(get_public_key=True)
    found = settings.effective_settings(ours, as_metadata(lax))
    assert found.tls == ours.source.tls
    assert found.get_public_key
    assert settings.override_warnings(ours, as_metadata(lax)) == []  # the file's value is in effect
    # A node with a laxer file may lead later, so the stored mode must survive other changes.
    assert settings.with_changes(ours, as_metadata(lax), {"semi_sync": False}).configured["tls"] == {"mode": "disabled"}
    assert settings.with_stopped(ours, as_metadata(lax), value=True).configured["tls"] == {"mode": "disabled"}


def test_stored_settings_cannot_replace_tls_ca() -> None:
    """The system's CAs sign a certificate for any owner of a host name."""
    stored = StoredSettings({"tls": {"mode": "verify-identity", "ca": "/etc/ssl/certs/ca-certificates.crt"}})
    found = settings.effective_settings(config(), as_metadata(stored)).tls
    assert (found.mode, found.ca) == ("verify-identity", Path("/etc/kingbus/ca.pem"))


def test_get_public_key_applies_only_to_configured_endpoints() -> None:
    tls = {"mode": "verify-identity", "ca": "ca.pem"}
    explicit_opt_in = config(endpoints=["db1:3306", "db2:3306"], get_public_key=True)
    verify_identity = config(endpoints=["db1:3306", "db2:3306"], tls=tls)
    cases: list[tuple[list[Json], bool]] = [
        (["db2:3306"], True),
        (["db3:3306"], False),
        (["db1:3306", "db3:3306"], False),
    ]
    for endpoints, trusted in cases:
        for ours in (explicit_opt_in, verify_identity):
            known = as_metadata(settings.after_switch(ours, Metadata(), {"endpoints": endpoints}))
            assert settings.effective_settings(ours, known).get_public_key is trusted
    verify_ca = config(endpoints=["db1:3306"])
    assert verify_ca.source.tls.mode == "verify-ca"
    assert not settings.effective_settings(verify_ca, Metadata()).get_public_key


def test_stopped_flag_persists_until_start_or_switch() -> None:
    ours = config()
    known = as_metadata(settings.with_stopped(ours, Metadata(), value=True))
    assert known.settings.stopped
    assert as_metadata(settings.with_changes(ours, known, {"user": "other"})).settings.stopped
    assert not as_metadata(settings.with_stopped(ours, known, value=False)).settings.stopped
    assert not as_metadata(settings.after_switch(ours, known, {"endpoints": ["db2:3306"]})).settings.stopped


def test_repeated_switches_to_same_source_are_distinct() -> None:
    ours = config()
    known = as_metadata(settings.seed(ours))
    first = settings.after_switch(ours, known, {"endpoints": ["db1:3306"]})
    second = settings.after_switch(ours, as_metadata(first), {"endpoints": ["db1:3306"]})
    assert not settings.Switch(first, DB1).is_committed(known)
    assert settings.Switch(first, DB1).is_committed(as_metadata(first))
    assert not settings.Switch(second, DB1).is_committed(as_metadata(first))
    assert settings.with_changes(ours, as_metadata(second), {"user": "other"}).switches == 2


def test_accept_missing_is_cleared_when_endpoints_change() -> None:
    ours = config()
    known = as_metadata(settings.after_switch(ours, Metadata(), {"endpoints": ["db2:3306"]}, accept_missing="0-1-7"))
    assert known.settings.accept_missing == "0-1-7"
    assert as_metadata(settings.with_changes(ours, known, {"user": "other"})).settings.accept_missing == "0-1-7"
    assert as_metadata(settings.with_changes(ours, known, {"endpoints": ["db3:3306"]})).settings.accept_missing == ""
    assert settings.for_display(ours, known).accept_missing == "0-1-7"


def test_turning_failover_on_overrides_semi_sync_that_was_turned_off_before():
    known, managed = as_metadata(settings.seed(config(semi_sync=False))), config(failover={"mode": "manual"})
    assert settings.effective_settings(managed, known).semi_sync
    assert settings.with_changes(managed, known, {"user": "other"}).configured["semi_sync"] is True
    with pytest.raises(ConfigError, match="semi_sync is false"):
        settings.with_changes(managed, known, {"semi_sync": False})
