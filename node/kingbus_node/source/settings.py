"""The settings of the source as the cluster holds them: in the log, the same on every node, without secrets.

1. The ``source`` section of the first leader's configuration seeds them, once (`seed`). From then on the log decides,
   and what a node's file says about the same keys is not looked at any more (`ignored` names the differences).
2. They are one fact of the log, ``source_settings``: an object with the keys of `KEYS`, and three that no file has:
   ``stopped`` (somebody has stopped the source; it stays so over restarts and new leaders), ``accept_missing`` (a GTID
   set that a forced switch has allowed the source to lack), and ``switches`` (how often another source was taken, by
   which one switch differs from the next, to the same server too). See also `given_up`.
3. What names files stays with each node: ``user_file``, ``password_file``, ``public_key_file`` and the TLS files. They
   are followed when they change.
4. To whom the password is said is decided by each node's file alone, or whoever may change the log would get it. So the
   log can ask for a stricter ``tls.mode`` than the file, never for a laxer one; and neither ``get_public_key`` nor a
   certificate with the right name is enough at other endpoints than those in the file: a CA may know many names.

Pure: a change is a new value of the fact, to be proposed as a STATE entry.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, get_args

from kingbus_node.config import Address, Config, ConfigError, SourceSettings, TlsMode, with_source
from kingbus_node.store.entry import Json
from kingbus_node.store.state import FACT_SETTINGS

GIVEN_UP: Final = "given_up"
"""In `FACT_SETTINGS`, if there is any: see `given_up`."""

KEYS: Final[tuple[str, ...]] = (
    "endpoints",
    "flavor",
    "user",
    "server_id",
    "semi_sync",
    "compression",
    "tls",
    "start",
    "retry",
)
"""What of `config.SourceSettings` is kept in the log; of ``tls`` only the mode."""

_MODES: Final = get_args(TlsMode)

Facts = Mapping[str, Json]


@dataclass(frozen=True, slots=True)
class Switch:
    """Another source, which is read from before the log names it: it does so together with the first that comes of it.

    So at no moment the log names a source that has never answered, and a switch that breaks off anywhere has either
    happened or not. `settings`: the fact from then on, as `switched` gives it. `endpoint`: the one that was found to
    answer, to begin with: those before it may take their time to be silent. `accept_purged`: what it has purged and the
    log does not hold counts as executed and purged from then on. `begin_anew`: the log gives up all that it holds, and
    is this source's alone from then on. `forced`: it is taken also if the same GTIDs mean other transactions there.
    """

    settings: Mapping[str, Json]
    endpoint: Address
    accept_purged: bool = False
    begin_anew: bool = False
    forced: bool = False

    def is_made(self, facts: Facts) -> bool:
        """Whether the log names it."""
        return facts.get(FACT_SETTINGS) == self.settings


def seed(config: Config) -> dict[str, Json]:
    """The first value of the fact: what this node's configuration says."""
    return _fact(config.source, {})


def is_seeded(facts: Facts) -> bool:
    """Whether the log holds the settings already."""
    return isinstance(facts.get(FACT_SETTINGS), dict)


def first_endpoint(config: Config, facts: Facts) -> Address:
    """Where the cluster reads, or would, as far as a node knows that does not: its own file may be an old one."""
    return _held(config, facts).endpoints[0]


def effective(config: Config, facts: Facts) -> SourceSettings:
    """The settings to read by: those of the log, with this node's files; this node's own while the log has none.

    ``get_public_key`` then says whether the password is for whoever answers there: because the file says so, or because
    nobody is heard who does not prove the name that the file gives him.
    ConfigError if they contradict the rest of this node's configuration.
    """
    ours, held = config.source, _held(config, facts)
    mode = ours.tls.mode if _is_laxer(held, ours) else held.tls.mode
    tls = ours.tls.model_copy(update={"mode": mode})
    named = set(held.endpoints) <= set(ours.servers)
    trusted = named and (ours.get_public_key or mode == "verify-identity")
    update: dict[str, object] = {"tls": tls, "get_public_key": trusted}
    if ours.failover.mode != "off":  # the others are replicas of this cluster
        update["endpoints"] = held.endpoints[:1]
    return held.model_copy(update=update)


def managed(config: Config, facts: Facts) -> SourceSettings:
    """The settings for all servers that are or may become the source: those that this node's file names, and the
    present one.
    """
    now = effective(config, facts)
    return now.model_copy(update={"endpoints": tuple(dict.fromkeys((*config.source.endpoints, *now.endpoints)))})


def wants_semi_sync(facts: Facts) -> bool:
    """Whether the source shall wait for this cluster."""
    return _known(facts).get("semi_sync") is True


def is_stopped(facts: Facts) -> bool:
    """Whether nobody shall read from the source."""
    return _known(facts).get("stopped") is True


def accepted_missing(facts: Facts) -> str:
    """GTIDs that the log holds and the source may lack, as a set in its flavour's text; '' is the rule."""
    value = _known(facts).get("accept_missing")
    return value if isinstance(value, str) else ""


def changed(config: Config, facts: Facts, changes: Mapping[str, Json]) -> dict[str, Json]:
    """The fact with some keys changed. ConfigError, for people, if a key is unknown or a value can't be used.

    New endpoints end what a forced switch had allowed for the old ones.
    """
    unknown = sorted(set(changes) - set(KEYS))
    if unknown:
        raise ConfigError("source settings", [f"{name}: expected one of {', '.join(KEYS)}" for name in unknown])
    tls = changes.get("tls")
    if tls is not None and (not isinstance(tls, dict) or set(tls) - {"mode"}):
        raise ConfigError("source settings", ["tls: expected only mode; its files are in each node's configuration"])
    known = _known(facts)
    base = {key: known[key] for key in KEYS if key in known}
    settings = with_source(config, {**base, **_merged(base, changes)})
    if tls is not None and _is_laxer(settings, config.source):
        told = (
            f"tls.mode: {settings.tls.mode}: expected {config.source.tls.mode} or stricter, as the nodes' own files say"
        )
        raise ConfigError("source settings", [told])
    kept = "" if "endpoints" in changes else accepted_missing(facts)
    return _fact(settings, facts) | {"accept_missing": kept}


def switched(config: Config, facts: Facts, changes: Mapping[str, Json], accept_missing: str = "") -> dict[str, Json]:
    """The fact after a switch to another source, which is read from at once. As `changed`."""
    once_more: dict[str, Json] = {"stopped": False, "accept_missing": accept_missing, "switches": _switches(facts) + 1}
    return changed(config, facts, changes) | once_more


def given_up(facts: Facts) -> list[Json]:
    """For each switch by force to a MariaDB: what that lacked, and what the log held then, as texts. Of a later source
    nobody could tell that it lacks the same, for only the end of each domain is compared.
    """
    value = _known(facts).get(GIVEN_UP)
    return value if isinstance(value, list) else []


def stopped(config: Config, facts: Facts, value: bool) -> dict[str, Json]:
    """The fact with the source stopped, or started again."""
    return _fact(_held(config, facts), facts) | {"stopped": value}


def ignored(config: Config, facts: Facts) -> list[str]:
    """Sentences about what this node's configuration says and the log does not: for a warning at start."""
    if not is_seeded(facts):
        return []
    ours, known = seed(config), _known(facts)
    if _is_laxer(_held(config, facts), config.source):
        known = {**known, "tls": ours["tls"]}
    return [
        f"source.{key} is {_shown(ours[key])} in the configuration, but the cluster's log says {_shown(known[key])}, "
        f"which counts: the file is for new clusters, kingbus source {'switch' if key == 'endpoints' else 'set'} for it"
        for key in KEYS
        if key in known and known[key] != ours[key] and not (key == "endpoints" and _was_promoted(config, known[key]))
    ]


def _was_promoted(config: Config, endpoints: Json) -> bool:
    """Whether the log names a server that may well be the source by the configuration, too."""
    may_be = {str(one) for one in config.source.servers}
    return config.source.failover.mode != "off" and isinstance(endpoints, list) and may_be >= {*map(str, endpoints)}


def shown(config: Config, facts: Facts) -> dict[str, Json]:
    """The settings for people: the fact as it is in effect."""
    return _fact(effective(config, facts), facts)


def _switches(facts: Facts) -> int:
    value = _known(facts).get("switches")
    return value if isinstance(value, int) else 0


def _held(config: Config, facts: Facts) -> SourceSettings:
    """What the log says, whatever this node may do of it."""
    known = _known(facts)
    return with_source(config, {key: known[key] for key in KEYS if key in known})


def _is_laxer(settings: SourceSettings, other: SourceSettings) -> bool:
    return _MODES.index(settings.tls.mode) < _MODES.index(other.tls.mode)


def _known(facts: Facts) -> dict[str, Json]:
    value = facts.get(FACT_SETTINGS)
    return value if isinstance(value, dict) else {}


def _merged(base: Mapping[str, Json], changes: Mapping[str, Json]) -> dict[str, Json]:
    """``retry: {max: …}`` leaves ``retry.initial`` as it was."""
    merged: dict[str, Json] = {}
    for key, value in changes.items():
        before = base.get(key)
        merged[key] = {**before, **value} if isinstance(before, dict) and isinstance(value, dict) else value
    return merged


def _fact(settings: SourceSettings, before: Facts) -> dict[str, Json]:
    """The fact with these settings; what no file has is as it was `before`."""
    return {
        "endpoints": [str(endpoint) for endpoint in settings.endpoints],
        "flavor": settings.flavor,
        "user": settings.user,
        "server_id": settings.server_id,
        "semi_sync": settings.semi_sync,
        "compression": list(settings.compression),
        "tls": {"mode": settings.tls.mode},
        "start": settings.start,
        "retry": {"initial": settings.retry.initial, "max": settings.retry.max},
        "stopped": is_stopped(before),
        "accept_missing": accepted_missing(before),
        **({GIVEN_UP: given_up(before)} if given_up(before) else {}),
        "switches": _switches(before),
    }


def _shown(value: Json) -> str:
    return ", ".join(map(str, value)) if isinstance(value, list) else str(value)
