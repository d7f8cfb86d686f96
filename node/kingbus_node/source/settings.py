"""The source settings in the cluster metadata: the same on every node, and without secrets.

1. The ``source`` section of the first leader's configuration file initializes them (`seed`). After that, the same keys
   in a node's file are ignored (`override_warnings` lists the differences).
2. `Metadata.settings` holds the keys in `KEYS`, and the state of replication, which no file has.
3. File names stay in each node's configuration: ``user_file``, ``password_file``, ``public_key_file`` and the TLS
   files. The files are reloaded when they change, and so is the configuration (`config.live`).
4. Only a node's own file decides which servers get the password; otherwise access to the admin API would reveal it. So
   the metadata can tighten ``tls.mode`` but not relax it. ``get_public_key`` and a matching certificate count only for
   endpoints in the file, because a CA may sign many names.
5. A new cluster is a standby if the file has ``source.standby``. After that, only the metadata says whether it is one,
   so that an old file cannot undo a takeover. A standby takes the address and the login of its source from the file.

The functions are pure: a change returns the new value, which the caller proposes as a STATE entry.
"""

import math
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, get_args

from kingbus_node.config.loader import ConfigError, with_source
from kingbus_node.config.schema import MAX_SILENCE_TIMEOUT, Config, SourceSettings, TlsMode
from kingbus_node.store.entry import Json
from kingbus_node.store.metadata import Changes, Metadata, StoredSettings
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import mention, suggest

KEYS: Final = ("endpoints", "flavor", "user", "server_id", "semi_sync", "compression", "tls", "start", "retry")
"""The keys of `config.SourceSettings` that the cluster metadata stores; of ``tls`` only the mode."""

_MODES: Final = get_args(TlsMode)
_validated: Final[deque[tuple[Config, dict[str, Json], SourceSettings]]] = deque(maxlen=4)
"""Recent results of `_stored_settings`. A leader asks many times in each round, and validation is slow."""


@dataclass(frozen=True, slots=True)
class Switch:
    """A pending source switch, committed together with the first data from the new source.

    So the metadata never names a source that has not responded, and an interrupted switch is atomic.
    `settings`: the new value from `after_switch`. `endpoint`: the one that responded; it is tried first, to avoid
      timeouts.
    `accept_purged`: GTIDs that the source has purged and the log lacks count as executed and purged.
    `reset_log`: reset the log. `forced`: accept the source even if it has reused GTIDs for other transactions.
    `is_promotion`: applications are waiting for the switch. The server is a managed one, so it takes batches of
      queries.
    `has_newest`: the server is known to have got the log's newest transaction from this cluster. That spares the check
      for a reused GTID, for which the server reads its binlog up to that transaction.
    `changes`: further metadata that must be committed in the same entry.
    """

    settings: StoredSettings
    endpoint: Address
    accept_purged: bool = False
    reset_log: bool = False
    forced: bool = False
    is_promotion: bool = False
    has_newest: bool = False
    changes: Changes = field(default_factory=dict)

    def is_committed(self, metadata: Metadata) -> bool:
        return metadata.settings == self.settings


def seed(config: Config) -> StoredSettings:
    """Return the source settings that a new cluster stores, taken from this node's configuration file."""
    stored = _updated(StoredSettings(), config.source)
    return as_standby(config, stored) if config.source.standby.endpoints else stored


def as_standby(config: Config, stored: StoredSettings) -> StoredSettings:
    """Return the stored settings of a standby. Their endpoints must not name one of the cluster's own servers."""
    endpoints: Json = [str(endpoint) for endpoint in config.source.standby.endpoints]
    return replace(stored, standby=True, configured={**stored.configured, "endpoints": endpoints})


def is_standby(config: Config, metadata: Metadata) -> bool:
    """Return whether the source belongs to someone else, so that the cluster only reads it."""
    is_new = Metadata.settings.name not in metadata
    return bool(config.source.standby.endpoints) if is_new else metadata.settings.standby


def first_endpoint(config: Config, metadata: Metadata) -> Address:
    """Return the source's first endpoint according to the cluster metadata; this node's file may be outdated."""
    if is_standby(config, metadata) and config.source.standby.endpoints:
        return config.source.standby.endpoints[0]
    return _stored_settings(config, metadata).endpoints[0]


def effective_settings(config: Config, metadata: Metadata) -> SourceSettings:
    """Return the settings in effect: the cluster metadata, if it has any, combined with this node's configuration.

    In the result, ``get_public_key`` says whether the server may receive the password: its endpoint is in this node's
    file, which allows that or verifies the server's identity.
    Raises ConfigError if the settings conflict with the rest of this node's configuration.
    """
    if not is_standby(config, metadata):
        return _own_settings(config, metadata)
    if not config.source.standby.endpoints:
        raise _standby_missing()
    return _stored_settings(config, metadata).for_external_source()


def _standby_missing() -> ConfigError:
    advice = Message("Put it back, and remove it only after ", mention("source take-over"))
    return ConfigError("source.standby", [Message("missing, although the cluster is a standby. ", advice)])


def _own_settings(config: Config, metadata: Metadata) -> SourceSettings:
    """Return the settings for a source that is the cluster's own, or in a standby, for the server that will be."""
    local = config.source
    stored = _stored_settings(config, metadata)
    mode = local.tls.mode if _is_laxer(stored, local) else stored.tls.mode
    tls = local.tls.model_copy(update={"mode": mode})
    # With failover, the other endpoints are replicas of this cluster, and may have been retired.
    endpoints = stored.endpoints if local.failover.mode == "off" else stored.endpoints[:1]
    if is_standby(config, metadata):
        endpoints = local.endpoints
    trusted = set(endpoints) <= set(local.servers) and (local.get_public_key or mode == "verify-identity")
    return stored.model_copy(update={"endpoints": endpoints, "tls": tls, "get_public_key": trusted})


def managed_settings(config: Config, metadata: Metadata) -> SourceSettings:
    """Return the settings for all managed servers: those in this node's file, and a source that is its own."""
    current = _own_settings(config, metadata)
    return current.model_copy(
        update={"endpoints": tuple(dict.fromkeys((*config.source.endpoints, *current.endpoints)))}
    )


def heartbeat_period(settings: SourceSettings) -> float:
    """Return the longest heartbeat period, in seconds, that a short ``after`` allows. A heartbeat may be late."""
    silence_timeout = settings.failover.silence_timeout
    if silence_timeout == MAX_SILENCE_TIMEOUT:
        return math.inf
    return max(silence_timeout - 1, silence_timeout / 2)


def reader_must_reconnect(old: SourceSettings, new: SourceSettings) -> bool:
    """Return whether a change concerns the binlog connection, whose restart pauses commits for a moment."""
    is_toggled = (old.failover.mode == "off") != (new.failover.mode == "off")
    if is_toggled or heartbeat_period(new) < heartbeat_period(old):
        return True
    return old.model_copy(update={"failover": new.failover, "standby": new.standby}) != new


def poller_must_reconnect(old: SourceSettings, new: SourceSettings) -> bool:
    """Return whether a change concerns the logins at a managed server."""
    accounts = {(each.failover.admin_user_file, each.failover.admin_password_file) for each in (old, new)}
    unrelated = {"failover": new.failover, "endpoints": new.endpoints, "standby": new.standby}
    return len(accounts) > 1 or old.model_copy(update=unrelated) != new


def check_reload(metadata: Metadata, running: Config, wanted: Config) -> None:
    """Raise ConfigError if a running node cannot change its configuration to `wanted` now."""
    _stored_settings(wanted, metadata)
    if metadata.settings.standby and not wanted.source.standby.endpoints:
        raise _standby_missing()
    promotion = metadata.promotion
    if promotion is not None and wanted.source.failover.mode == "off" != running.source.failover.mode:
        # Dropping the promotion could leave every server read-only.
        raise ConfigError("source.failover.mode", [f"stays on until the promotion of {promotion.to} has ended"])
    source = str(first_endpoint(running, metadata))
    # Until a source has been reached, its address may be wrong, and must be open to correction.
    is_managed = running.source.failover.mode != "off" and bool(metadata.source.flavor) and not metadata.awaits_source
    if is_managed and drops_source(source, map(str, running.source.servers), wanted.source):
        raise ConfigError("source.failover.candidates", [describe_dropped_source(source)])


def drops_source(source: str, listed: Iterable[str], wanted: SourceSettings) -> bool:
    """Return whether `wanted` keeps failover on, but leaves out the current source, which is among the `listed`."""
    return wanted.failover.mode != "off" and source in listed and source not in map(str, wanted.servers)


def describe_dropped_source(source: str) -> Message:
    return Message(
        f"the current source {source} is in neither source.endpoints nor source.failover.candidates. List that address "
        "again. To remove the server on purpose, first run ",
        suggest("source promote"),
        ", which fences it",
    )


def with_changes(config: Config, metadata: Metadata, changes: Mapping[str, Json]) -> StoredSettings:
    """Return the stored settings with `changes` applied; new endpoints clear ``accept_missing``. Raises ConfigError for
    an unknown key or an invalid value.
    """
    unknown = sorted(set(changes) - set(KEYS))
    if unknown:
        raise ConfigError("source settings", [f"{name}: expected one of {', '.join(KEYS)}" for name in unknown])
    kept = "" if "endpoints" in changes else metadata.settings.accept_missing
    tls = changes.get("tls")
    if tls is not None and (not isinstance(tls, dict) or set(tls) - {"mode"}):
        raise ConfigError("source settings", ["tls: expected only mode; its files are in each node's configuration"])
    base = _configured(config, metadata)
    if metadata.settings.standby:  # only the file names its source
        changes = {key: value for key, value in changes.items() if key != "endpoints"}
    settings = with_source(config, {**base, **_merge_changes(base, changes)})
    if tls is not None and _is_laxer(settings, config.source):
        problem = (
            f"tls.mode: {settings.tls.mode}: expected {config.source.tls.mode} or stricter, as in the configuration"
        )
        raise ConfigError("source settings", [problem])
    return replace(_updated(metadata.settings, settings), accept_missing=kept)


def after_switch(
    config: Config, metadata: Metadata, changes: Mapping[str, Json], accept_missing: str = ""
) -> StoredSettings:
    """Return the stored settings after a source switch, which also resumes replication. Raises like `with_changes`."""
    changed = with_changes(config, metadata, changes)
    return replace(changed, stopped=False, accept_missing=accept_missing, switches=changed.switches + 1)


def after_promotion(config: Config, metadata: Metadata, server: Address) -> StoredSettings:
    """Return the stored settings once `server` is the source. In a standby, that is the takeover."""
    if metadata.settings.standby:
        metadata |= Metadata.settings.to(replace(metadata.settings, standby=False))
    return after_switch(config, metadata, {"endpoints": [str(server)]})


def with_stopped(config: Config, metadata: Metadata, value: bool) -> StoredSettings:
    return replace(_updated(metadata.settings, _stored_settings(config, metadata)), stopped=value)


def override_warnings(config: Config, metadata: Metadata) -> list[Text]:
    """Return a startup warning for each key in this node's file that the cluster metadata overrides."""
    local = _updated(StoredSettings(), config.source).configured
    known = _configured(config, metadata)
    if _is_laxer(_stored_settings(config, metadata), config.source):
        known = {**known, "tls": local["tls"]}
    if metadata.reset_file:  # a reset chooses its own start
        known = {**known, "start": local["start"]}
    warnings: list[Text] = []
    for key in KEYS:
        if key not in known or known[key] == local[key]:
            continue
        if key == "endpoints" and (is_standby(config, metadata) or _was_promoted(config, known[key])):
            continue
        command = suggest("source switch", *config.source.endpoints) if key == "endpoints" else mention("source set")
        difference = (
            f"source.{key} is {_format(local[key])} in the configuration file, but the cluster uses "
            f"{_format(known[key])}"
        )
        warnings.append(Message(difference, ". The file applies only to new clusters: use ", command))
    return warnings


def _was_promoted(config: Config, endpoints: Json) -> bool:
    """Return whether failover is on and the source, the first of `endpoints`, is a server in this node's file."""
    names = [str(server) for server in config.source.servers]
    return config.source.failover.mode != "off" and isinstance(endpoints, list) and endpoints[0] in names


def for_display(config: Config, metadata: Metadata) -> StoredSettings:
    return _updated(metadata.settings, effective_settings(config, metadata))


def _stored_settings(config: Config, metadata: Metadata) -> SourceSettings:
    """Return the settings from the cluster metadata, without this node's limits on TLS mode and password use."""
    stored = _configured(config, metadata)
    for known_config, known_stored, settings in tuple(_validated):
        if known_config is config and known_stored == stored:
            return settings
    settings = with_source(config, stored)
    _validated.append((config, stored, settings))
    return settings


def _is_laxer(settings: SourceSettings, other: SourceSettings) -> bool:
    return _MODES.index(settings.tls.mode) < _MODES.index(other.tls.mode)


def _configured(config: Config, metadata: Metadata) -> dict[str, Json]:
    stored = {key: value for key, value in metadata.settings.configured.items() if key in KEYS}
    if config.source.failover.mode != "off" and stored.get("semi_sync") is False:
        stored["semi_sync"] = True  # it dates from before failover was turned on, which needs semi-sync
    if metadata.settings.standby and config.source.standby.endpoints:
        stored.pop("endpoints", None)  # the file has them, and would take these for its own servers
    return stored


def _merge_changes(base: Mapping[str, Json], changes: Mapping[str, Json]) -> dict[str, Json]:
    """Merge nested keys, so that ``retry: {max: …}`` keeps ``retry.initial``."""
    merged: dict[str, Json] = {}
    for key, value in changes.items():
        before = base.get(key)
        merged[key] = {**before, **value} if isinstance(before, dict) and isinstance(value, dict) else value
    return merged


def _updated(stored: StoredSettings, settings: SourceSettings) -> StoredSettings:
    """Return `stored` with the values that `settings` has for `KEYS`."""
    endpoints = settings.standby.endpoints if stored.standby else ()
    configured: dict[str, Json] = {
        "endpoints": [str(endpoint) for endpoint in endpoints or settings.endpoints],
        "flavor": settings.flavor,
        "user": settings.user,
        "server_id": settings.server_id,
        "semi_sync": settings.semi_sync,
        "compression": list(settings.compression),
        "tls": {"mode": settings.tls.mode},
        "start": settings.start,
        "retry": {"initial": settings.retry.initial, "max": settings.retry.max},
    }
    return replace(stored, configured={**stored.configured, **configured})


def _format(value: Json) -> str:
    return ", ".join(map(str, value)) if isinstance(value, list) else str(value)
