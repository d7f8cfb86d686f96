"""What a running node takes from its changed configuration file, and when."""

import hashlib
from functools import partial

import pytest
import yaml

from kingbus_node.config import watcher as module
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.loader import load
from kingbus_node.config.watcher import ConfigWatcher
from kingbus_node.source import settings
from kingbus_node.store.metadata import Metadata, Promotion, StoredSettings, StoredSource

HEAD = "source:\n  endpoints: [db1]\n  user: repl\n"
FAILOVER = HEAD + "  failover: {mode: manual, candidates: [db2]}\n"
THREE = FAILOVER.replace("[db2]", "[db2, db3]")


class Watched:
    """A node's watcher, whose thread the test replaces."""

    def __init__(self, path):
        self.path, self.metadata, self.changes = path, Metadata(), []
        (path.parent / "users.yaml").write_text("[]")
        self.live = LiveConfig(load(path))
        self.live.subscribe(self.changes.append)
        self.watcher = ConfigWatcher(path, self.live, lambda *change: settings.check_reload(self.metadata, *change))

    def settle(self, text=None):
        if text is not None:
            self.path.write_text(text)
        self.watcher.poll()
        self.watcher.poll()
        return self.watcher.status()


@pytest.fixture
def node(tmp_path):
    (tmp_path / "kingbus.yaml").write_text(FAILOVER)
    return Watched(tmp_path / "kingbus.yaml")


def test_live_keys_apply_and_the_others_wait_for_a_restart(node):
    text = THREE + "log: {level: debug, format: json}\nstorage: {retention: {max_age: 9d}, scrub: 1d}\n"
    status, config = node.settle(text), node.live.current
    assert (status.servers, status.error) == (["db1:3306", "db2:3306", "db3:3306"], "")
    assert status.needs_restart == ["storage.scrub", "log.format"]
    assert status.file_sha256 == hashlib.sha256(text.encode()).hexdigest()
    assert (config.log.level, config.log.format) == ("debug", "text")
    assert (config.storage.retention.max_age, config.storage.scrub) == (9 * 86400, 7 * 86400)
    assert node.settle(THREE).needs_restart == []


def test_file_that_changes_no_setting_disturbs_nothing(node):
    assert node.settle("# a comment\r\n" + FAILOVER).error == ""
    assert node.changes == []


def test_valid_first_half_of_a_file_is_not_applied(node):
    node.settle()
    node.path.write_text(HEAD)
    node.watcher.poll()
    assert node.settle(THREE).failover == "manual"
    assert [config.source.failover.mode for config in node.changes] == ["manual"]


def test_file_that_changes_while_it_is_read_is_read_again(node, monkeypatch):
    def load_and_write(path, **options):
        config = load(path, **options)
        if path.read_text() == HEAD:
            path.write_text(THREE)
        return config

    monkeypatch.setattr(module, "load", load_and_write)
    monkeypatch.setattr(module, "_INTERVAL", 0.0)
    node.path.write_text(HEAD)
    assert len(node.watcher.reload().servers) == 3
    assert len(node.changes) == 1


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "source: missing"),
        (THREE[:-4], "kingbus.yaml"),
        (THREE + "  password: hunter2\n", "source.password: unknown key"),
        (THREE + "  semi_sync: false\n", "source.semi_sync is false"),
    ],
)
def test_invalid_file_changes_nothing_until_it_is_corrected(node, text, error):
    accepted = node.settle().file_sha256
    status = node.settle(text)
    assert error in status.error
    assert "hunter2" not in status.error
    assert (node.changes, status.file_sha256) == ([], accepted)
    assert node.settle(FAILOVER).error == ""


def test_missing_file_is_reported(node):
    node.path.unlink()
    assert "cannot read the configuration" in node.settle().error


def test_file_applies_once_the_public_key_that_it_names_arrives(node):
    assert "source.public_key_file" in node.settle(THREE + "  public_key_file: keys.pem\n").error
    (node.path.parent / "keys.pem").touch()
    status = node.settle()
    assert (status.error, len(status.servers)) == ("", 3)


def test_file_of_a_key_that_waits_for_a_restart_need_not_exist_yet(node):
    status = node.settle(THREE + "archive: {url: 'file:///archive', credentials_file: not-mounted}\n")
    assert (status.error, len(status.servers)) == ("", 3)
    assert status.needs_restart == ["archive.url", "archive.credentials_file"]


def test_live_key_that_conflicts_with_a_running_value_waits_for_the_restart_too(node):
    status = node.settle(FAILOVER + "  server_id: 101\nserve: {server_id: 100}\n")
    assert (status.needs_restart, node.changes) == (["serve.server_id", "source.server_id"], [])


def test_file_that_conflicts_with_the_stored_settings_is_refused(node):
    (node.path.parent / "ca.pem").touch()
    node.settle(FAILOVER + "  tls: {ca: ca.pem}\n")
    node.metadata = Metadata(Metadata.settings.to(StoredSettings({"tls": {"mode": "verify-ca"}})))
    assert "expected source.tls.ca" in node.settle(FAILOVER).error
    assert node.live.current.source.tls.ca is not None


def test_failover_is_turned_off_only_after_the_running_promotion(node):
    node.metadata = Metadata(Metadata.promotion.to(Promotion(1, "db2:3306", "db1:3306")))
    assert node.settle(THREE).error == ""
    status = node.settle(HEAD)
    assert (status.failover, status.error) == (
        "manual",
        "source.failover.mode: stays on until the promotion of db2:3306 has ended",
    )
    node.metadata = Metadata()
    status = node.settle()
    assert (status.failover, status.error) == ("off", "")


def test_environment_still_overrides_a_reloaded_file(node, monkeypatch):
    monkeypatch.setenv("KINGBUS_SOURCE__FAILOVER__MODE", "automatic")
    status = node.settle(THREE)
    assert (status.failover, len(status.servers)) == ("automatic", 3)


def test_config_map_is_followed_through_its_symbolic_links(tmp_path):
    def publish(version, text):
        (tmp_path / version).mkdir()
        (tmp_path / version / "kingbus.yaml").write_text(text)
        (tmp_path / "..new").symlink_to(version)
        (tmp_path / "..new").rename(tmp_path / "..data")

    publish("..1", FAILOVER)
    (tmp_path / "kingbus.yaml").symlink_to("..data/kingbus.yaml")
    node = Watched(tmp_path / "kingbus.yaml")
    node.settle()
    publish("..2", FAILOVER.replace("db2", "db3"))
    status = node.settle()
    assert (status.servers, status.needs_restart) == (["db1:3306", "db3:3306"], [])


@pytest.mark.parametrize(
    ("change", "reader", "poller"),
    [
        ({"failover": {"mode": "automatic", "after": 6, "candidates": ["db3"], "rejoin": "clean"}}, False, False),
        ({"endpoints": ["db2"], "failover": {"mode": "manual", "candidates": ["db1"]}}, False, False),
        ({"failover": {"mode": "off"}}, True, False),
        ({"failover": {"mode": "manual", "admin_user_file": "users.yaml"}}, False, True),
        ({"failover": {"mode": "automatic", "after": "1h", "crashed_after": "1s"}}, False, False),
        ({"failover": {"mode": "automatic", "after": "1s"}}, True, False),  # it needs more frequent heartbeats
        ({"public_key_file": "users.yaml"}, True, True),
    ],
)
def test_only_a_change_that_concerns_a_connection_reopens_it(node, change, reader, poller):
    metadata = Metadata(Metadata.settings.to(settings.seed(node.live.current)))
    old = node.live.current
    node.settle(yaml.safe_dump({"source": yaml.safe_load(FAILOVER)["source"] | change}))
    (new,) = node.changes
    effective, managed = (
        partial(f, metadata=metadata) for f in (settings.effective_settings, settings.managed_settings)
    )
    assert settings.reader_must_reconnect(effective(old), effective(new)) is reader
    assert settings.poller_must_reconnect(managed(old), managed(new)) is poller


def test_retired_endpoint_is_not_managed_and_takes_no_trust_from_the_source(node):
    node.metadata = Metadata(Metadata.settings.to(StoredSettings({"endpoints": ["db1:3306", "db9:3306"]})))
    node.settle(FAILOVER + "  get_public_key: true\n")
    managed = settings.managed_settings(node.live.current, node.metadata)
    assert ([server.host for server in managed.servers], managed.get_public_key) == (["db1", "db2"], True)
    assert settings.override_warnings(node.live.current, node.metadata) == []


def test_file_that_drops_the_current_source_is_refused_until_another_is_promoted(node):
    def promote(server):
        stored = Metadata.settings.to(StoredSettings(configured={"endpoints": [server]}))
        node.metadata = Metadata(stored | Metadata.source.to(StoredSource("mysql")))

    promote("db2:3306")
    status = node.settle(FAILOVER.replace("db2", "bd2"))
    assert ("the current source db2:3306" in status.error, status.servers) == (True, ["db1:3306", "db2:3306"])
    promote("db1:3306")
    assert node.settle().servers == ["db1:3306", "bd2:3306"]


def test_address_of_a_source_that_was_never_reached_can_be_corrected(node):
    assert node.settle(FAILOVER.replace("db1", "db3")).servers == ["db3:3306", "db2:3306"]
