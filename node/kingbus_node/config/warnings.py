"""Finds the settings that are valid but probably mistakes. Those that would purge binlogs are refused."""

import difflib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from kingbus_node.util.units import is_bare_m, is_bare_number

_PREFIX: Final = "KINGBUS_"
_OTHER_VARIABLES: Final = frozenset(("ADMIN_TOKEN", "ADMIN_TOKEN_FILE", "ADMIN_CA_FILE", "SOURCE_SERVICE"))
"""Variables of the CLI and of pods whose names resemble those of settings."""
_RETENTION: Final = ("storage.retention.max_age", "storage.retention.keep_for_replicas_for")
_USUALLY_DAYS: Final = (*_RETENTION, "storage.scrub")
_SURELY_SECONDS: Final = 3600  # nobody means that many days
_USUALLY_MILLISECONDS: Final = ("raft.election_timeout", "raft.isolation_timeout")
_USUALLY_MEBIBYTES: Final = ("raft.copy_rate", "storage.min_free_bytes")


def find_warnings(written: Mapping[str, object], environment: Iterable[str], settings: Iterable[str]) -> list[str]:
    """Return one line for each doubtful setting.

    `written` is the configuration before validation, with the environment applied. `environment` holds the names of
    all variables, and `settings` the dotted names of all settings.
    """
    values = dict(_flatten(written, set(settings)))
    return [*_missing_units(values), *_archive_without_url(values), *_ignored_variables(environment, settings)]


def find_unclear_retention(written: Mapping[str, object]) -> list[str]:
    """Return one line for each retention time that was probably meant to be much longer."""
    values = _flatten(written, set(_RETENTION))
    short = {name: text for name, text in values if not is_bare_number(text) or float(text) < _SURELY_SECONDS}
    return list(_missing_units(short))


def _flatten(section: Mapping[str, object], settings: set[str], prefix: str = "") -> Iterator[tuple[str, str]]:
    for key, value in section.items():
        name = f"{prefix}{key}"
        if name in settings and isinstance(value, str | int | float):
            yield name, str(value).strip()
        elif isinstance(value, Mapping) and any(setting.startswith(f"{name}.") for setting in settings):
            yield from _flatten(value, settings, f"{name}.")


def _missing_units(values: Mapping[str, str]) -> Iterator[str]:
    for name, text in values.items():
        number = float(text) if is_bare_number(text) else 0
        if name in _USUALLY_DAYS and number:
            yield f"{name}: {text} has no unit and means {text} seconds. Write {text}d for days, or {text}s"
        elif name in _USUALLY_DAYS and is_bare_m(text):
            minutes = text.removesuffix("m").strip()
            yield f"{name}: {text} means {minutes} minutes, not months. Write {minutes}min, or a number of days (30d)"
        elif name in _USUALLY_MILLISECONDS and number >= 100:
            yield f"{name}: {text} has no unit and means {text} seconds. Write {text}ms for milliseconds, or {text}s"
        elif name in _USUALLY_MEBIBYTES and 0 < number <= 1024:
            yield f"{name}: {text} has no unit and means {text} bytes. Write {text}MiB, {text}GiB or {text}B"


def _archive_without_url(values: Mapping[str, str]) -> Iterator[str]:
    given = [name for name in values if name.startswith("archive.")]
    if given and "archive.url" not in given:
        yield f"archive.url is not set, so nothing is archived. Set it, or remove {', '.join(given)}"


def _ignored_variables(environment: Iterable[str], settings: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each variable that resembles a setting but lacks the double underscores. Shows no values."""
    spellings = {name.upper().replace(".", "_"): name for name in settings}
    for variable in sorted(environment):
        rest = variable.removeprefix(_PREFIX)
        if rest == variable or "__" in rest or rest in _OTHER_VARIABLES:
            continue
        for close in difflib.get_close_matches(rest.upper(), spellings, n=1, cutoff=0.85):
            setting = spellings[close]
            right = _PREFIX + setting.upper().replace(".", "__")
            yield f"the environment variable {variable} is ignored. To set {setting}, use {right} (double underscores)"
