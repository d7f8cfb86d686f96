"""The configuration that is in effect in a running node, and which of its keys can change without a restart."""

from collections.abc import Callable
from typing import Final

from pydantic import BaseModel, ValidationError

from kingbus_node.config.loader import leaves
from kingbus_node.config.schema import Config

LIVE_KEYS: Final = (
    "source",
    "placement",
    "storage.retention",
    "storage.encrypted_volume",
    "admin.read_token_file",
    "log.level",
    "raft.peers",
    "raft.join",
)
"""The sections and keys that a running node takes from its changed file. The last two are ignored anyway."""


def needs_restart(key: str) -> bool:
    """Return whether a change of a key, such as ``archive.url``, takes effect only when the node restarts."""
    return not any(f"{key}.".startswith(f"{live}.") for live in LIVE_KEYS)


def with_live_keys(running: Config, wanted: Config) -> Config:
    """Return `running` with the values that `wanted` has for `LIVE_KEYS`. If those conflict with a value that only a
    restart can change, as when the two server ids are exchanged, return `running`.
    """
    try:
        return Config.model_validate(dict(_merged(running, wanted, "")))
    except ValidationError:
        return running


def _merged[SectionT: BaseModel](running: SectionT, wanted: SectionT, prefix: str) -> SectionT:
    update = {}
    for name, value in running:
        if not needs_restart(prefix + name):
            update[name] = getattr(wanted, name)
        elif isinstance(value, BaseModel):
            update[name] = _merged(value, getattr(wanted, name), f"{prefix}{name}.")
    return running.model_copy(update=update)


def changed_keys(old: Config, new: Config) -> list[str]:
    pairs = zip(leaves(old), leaves(new), strict=True)
    return [".".join(keys) for (keys, before), (_, after) in pairs if before != after]


class LiveConfig:
    """The holder of the configuration in effect. Any thread may read `current`, once for each decision."""

    def __init__(self, config: Config) -> None:
        self.current = config
        self._listeners: list[Callable[[Config], None]] = []

    def subscribe(self, listener: Callable[[Config], None]) -> None:
        """Have `listener` called with each new configuration, once that is `current`. It must not block."""
        self._listeners.append(listener)

    def replace(self, config: Config) -> None:
        """Put a configuration into effect. For one thread at a time."""
        self.current = config
        for listener in self._listeners:
            listener(config)
