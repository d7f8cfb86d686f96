"""Reads the configuration from YAML and the environment, and turns validation errors into readable messages."""

import difflib
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from kingbus_node.config.schema import (
    CONFLICT,
    ArchiveReaderConfig,
    Config,
    ConfigProblem,
    RaftSettings,
    SourceSettings,
)
from kingbus_node.config.warnings import find_unclear_retention, find_warnings
from kingbus_node.util import text_files, units
from kingbus_node.util.addresses import Address, is_ip_address
from kingbus_node.util.files import is_dir
from kingbus_node.util.problems import Message, ProblemError, Text
from kingbus_node.util.validation import explain
from kingbus_node.util.yaml_text import YamlError, parse_yaml

ENVIRONMENT_PREFIX = "KINGBUS_"
"""The prefix of all Kingbus environment variables. Those that contain ``__`` override configuration keys."""
EXTENDS = "extends"
"""The top-level key that names a file with the settings that this one leaves out."""
_PATTERNS_IN_WORDS = {
    "node.name": "up to 63 ASCII letters, digits, dots, underscores or dashes, with a letter or digit at both ends",
    "serve.advertised_version": "auto, or a version without spaces such as 8.4.3",
    "archive.endpoint": "a URL such as https://minio:9000, without credentials",
    "archive.region": "a region in lower case such as eu-central-1",
    "admin.advertise": "a URL such as https://node-1:8080, without a path or credentials",
}


class ConfigError(ProblemError):
    """An invalid configuration. ``str()`` has one line per problem, each with the key's path.

    :ivar where: the file or the section that has the problems
    :ivar invalid_settings: the problems that validation has found, each with its key
    :ivar problems: the lines that describe all problems, also those of the file as a whole
    """

    def __init__(self, where: str, problems: Sequence[ConfigProblem | Text]) -> None:
        self.where = where
        self.invalid_settings: list[ConfigProblem] = []
        lines: list[Text] = []
        for problem in problems:
            if isinstance(problem, ConfigProblem):
                self.invalid_settings.append(problem)
                lines += problem.text.split("\n")
            else:
                lines.append(problem)
        self.problems = lines
        if len(lines) == 1:
            super().__init__(Message(where, ": ", lines[0]))
        else:
            super().__init__(Message.join("\n  ", [f"{where}:", *lines]))


_MAY_BE_MISSING = (("node", "data_dir"), ("admin", "read_token_file"))


def load(
    path: Path,
    environment: Mapping[str, str] | None = None,
    *,
    warn: Callable[[str], object] | None = None,
    reloading: bool = False,
) -> Config:
    """Read the YAML file at ``path``, apply the environment (default: the process's own), and validate the result.

    ``warn`` is called with one line for each setting that is valid but probably a mistake.
    With ``reloading``, only the files of ``source`` must exist: a pod may get the others when it restarts.
    Raises ``ConfigError`` if the configuration is invalid, or if it or a file that it names cannot be read.
    """
    variables = os.environ if environment is None else environment
    document = read_settings(path)
    config = parse(document, path.absolute().parent, variables, where=str(path))
    written, _ = _apply_environment(document if isinstance(document, dict) else {}, variables, str(path))
    if unclear := find_unclear_retention(written):
        raise ConfigError(str(path), unclear)
    if warn is not None:
        for warning in find_warnings(written, variables, [".".join(keys) for keys, _ in leaves(config)]):
            warn(warning)
    if reloading:
        unreadable = list(_unreadable_files(config.source, ("source",)))
    else:
        unreadable = list(_unreadable_files(config, ()))
    if unreadable:
        raise ConfigError(str(path), unreadable)
    return config


def load_archive_config(path: Path) -> ArchiveReaderConfig:
    """Load the settings needed to read the archive. Only the files named in ``archive`` have to exist."""
    config = _validate(ArchiveReaderConfig, read_settings(path), path.absolute().parent, os.environ, str(path))
    if unreadable := list(_unreadable_files(config.archive, ("archive",))):
        raise ConfigError(str(path), unreadable)
    return config


def configured_servers(path: Path) -> tuple[Address, ...]:
    """Return the sources and candidates in a file that need not have a valid ``source``. Raises ``ConfigError``."""
    return () if (source := configured_source(path)) is None else source.servers


def configured_source(path: Path) -> SourceSettings | None:
    """Return a file's ``source``, or None if that is not valid. Raises ``ConfigError``."""
    document = read_settings(path)
    try:
        source = document.get("source") if isinstance(document, dict) else None
        return SourceSettings.model_validate(source, context={"base": path.absolute().parent})
    except ValidationError:
        return None


def configuration_files(path: Path) -> tuple[Path, ...]:
    """Return a configuration's file, and the one that it extends, if that can be told."""
    try:
        base = _extended_file(path, read_document(path))
    except ConfigError:
        base = None
    return (path,) if base is None else (path, base)


def read_settings(path: Path) -> object:
    """Return a configuration's YAML, completed by the file that it extends. Raises ``ConfigError``."""
    document = read_document(path)
    if not isinstance(document, dict) or (file := _extended_file(path, document)) is None:
        return document
    if not os.path.exists(file):  # noqa: PTH110  # the method raises an error for a name that is too long
        advice = "Correct its name, or copy that file too"
        raise ConfigError(str(path), [f"{EXTENDS}: cannot read {file}. {advice}"])
    base = read_document(file.resolve())  # so that an error names the file to edit
    if not isinstance(base, dict) or EXTENDS in base:
        raise ConfigError(
            str(file.resolve()), [f"expected a mapping of sections without {EXTENDS}, since {path} extends it"]
        )
    return extended(base, document)


def _extended_file(path: Path, document: object) -> Path | None:
    if not isinstance(document, dict) or EXTENDS not in document:
        return None
    if not isinstance(name := document[EXTENDS], str) or not name or "\0" in name:
        raise ConfigError(str(path), [f"{EXTENDS}: expected a file name"])
    return path.parent / name


def extended(base: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of `base` with those of `own` in their place, key by key."""
    merged = dict(base)
    for key, value in own.items():
        has_both = isinstance(value, dict) and isinstance(base.get(key), dict)
        merged[key] = extended(base[key], value) if has_both else value
    return {key: value for key, value in merged.items() if key != EXTENDS}


def read_document(path: Path) -> object:
    """Return the file's YAML, not yet validated. Raises ``ConfigError``."""
    try:
        return parse_yaml(text_files.read_text(path)).value
    except OSError as error:
        raise ConfigError(str(path), [f"cannot read the configuration: {error.strerror}"]) from error
    except YamlError as error:
        key = f" ({error.duplicate})" if error.duplicate in _key_names(Config) else ""
        raise ConfigError(str(path), [f"{error}{key}"]) from error


def _key_names(model: type[BaseModel]) -> Iterator[str]:
    for name, field in model.model_fields.items():
        yield name
        if isinstance(field.annotation, type) and issubclass(field.annotation, BaseModel):
            yield from _key_names(field.annotation)


def effective_settings(section: BaseModel) -> dict[str, object]:
    """Return all settings, defaults included, as a document that `parse` reads back. Sizes and durations get units."""
    shown: dict[str, object] = {}
    for name, value in section:
        if isinstance(section, RaftSettings) and name in ("peers", "join"):
            continue  # accepted and ignored
        if isinstance(value, BaseModel):
            shown[name] = effective_settings(value)
        elif isinstance(value, tuple):
            shown[name] = [str(item) for item in value]
        elif isinstance(value, dict):
            shown[name] = {str(key): list(item) if isinstance(item, tuple) else item for key, item in value.items()}
        elif isinstance(value, float):
            shown[name] = units.format_duration(value)
        elif isinstance(value, int) and (name.endswith("_bytes") or name in ("copy_rate", "cache")):
            shown[name] = units.format_size(value)
        else:
            shown[name] = str(value) if isinstance(value, Path | Address) else value
    if isinstance(section, RaftSettings):
        shown["isolation_timeout"] = units.format_duration(section.isolation)
    return shown


def parse(document: object, base: Path, environment: Mapping[str, str], *, where: str = "configuration") -> Config:
    """Validate a parsed document without reading any file. Relative paths start at the directory ``base``."""
    return _validate(Config, document, base, environment, where)


def _validate[ConfigT: (Config, ArchiveReaderConfig)](
    model: type[ConfigT], document: object, base: Path, environment: Mapping[str, str], where: str
) -> ConfigT:
    if document is None:
        document = {}
    if not isinstance(document, dict):
        raise ConfigError(where, [f"expected a mapping of sections ({', '.join(Config.model_fields)})"])
    overridden, names = _apply_environment(document, environment, where)
    try:
        return model.model_validate(overridden, context={"base": base})
    except ValidationError as error:
        raise ConfigError(where, _problems_of(error, names)) from None


def with_source(config: Config, changes: Mapping[str, object]) -> SourceSettings:
    """Return ``config.source`` with ``changes`` applied, validated against the rest of the configuration.

    Keys of ``tls`` and ``retry`` that are not in ``changes`` keep their values. Raises ``ConfigError``.
    """
    source: dict[str, object] = dict(config.source)
    for name, value in changes.items():
        current = source.get(name)
        if isinstance(current, BaseModel) and isinstance(value, Mapping):
            source[name] = {**dict(current), **value}
        else:
            source[name] = value
    try:
        return Config.model_validate({**dict(config), "source": source}).source
    except ValidationError as error:
        raise ConfigError("source settings", _problems_of(error, {})) from None


def _apply_environment(
    document: Mapping[object, object], environment: Mapping[str, str], where: str
) -> tuple[dict[str, object], dict[tuple[str, ...], str]]:
    """Return the document with the environment's overrides applied, and the variable behind each overridden key."""
    result: dict[str, object] = {str(key): value for key, value in document.items()}
    names: dict[tuple[str, ...], str] = {}
    for name in sorted(environment):
        if not name.startswith(ENVIRONMENT_PREFIX) or "__" not in name:
            continue
        keys = tuple(name[len(ENVIRONMENT_PREFIX) :].lower().split("__"))
        section = result
        for key in keys[:-1]:
            inner = section.get(key)
            if inner is not None and not isinstance(inner, dict):
                raise ConfigError(where, [f"{name}: {key} is not a section"])
            copied: dict[str, object] = {str(k): v for k, v in (inner or {}).items()}
            section[key] = copied
            section = copied
        section[keys[-1]] = _environment_value(environment[name])
        names[keys] = name
    return result, names


def _environment_value(text: str) -> object:
    """Parse a variable's value if it is a YAML list or mapping. Others stay strings, for the field's validator."""
    text = text.strip()
    if text[:1] in ("[", "{") and not (":" in text and is_ip_address(text[1:-1])):
        try:
            value = parse_yaml(text).value
        except YamlError:
            return text  # for example an IPv6 address in brackets
        if isinstance(value, dict | list):
            return value
    return text or None


def _problems_of(error: ValidationError, names: Mapping[tuple[str, ...], str]) -> list[ConfigProblem]:
    """Convert pydantic's errors. `names` has the environment variable behind each overridden key."""
    problems: list[ConfigProblem] = []
    for details in error.errors(include_url=False):
        if details["type"] == CONFLICT:  # all conflicts arrive as one error
            problems += details["ctx"]["problems"]
        else:
            key = ".".join(str(part) for part in details["loc"])
            problems.append(ConfigProblem(key, _format_error(key, details, names)))
    return problems


def _format_error(path: str, details: ErrorDetails, names: Mapping[tuple[str, ...], str]) -> str:
    kind = details["type"]
    location = details["loc"]
    name = names.get(tuple(str(part) for part in location))
    at = f"{path} (from {name})" if name else path
    if kind == "extra_forbidden":
        return f"{at}: unknown key; {_suggest_keys(location)}"  # without its value, which may be a misplaced password
    if kind == "missing":
        return f"{at}: missing; expected a value"
    if kind == "model_type":
        return f"{at}: expected a section with keys"
    if kind.startswith("path_"):
        return f"{at}: expected a file name"
    message = explain(details, _PATTERNS_IN_WORDS.get(path))
    value = details["input"]
    if not isinstance(value, str | int | float):
        return f"{at}: {message}"  # a list or mapping may contain secrets, so it is not shown
    return f"{at}: {repr(value)[:100]}: {message}" if _may_show(location, value) else f"{at}: {message}"


def _may_show(location: tuple[int | str, ...], value: object) -> bool:
    """Return whether an error may quote the value: not for a key named like a secret, or with ``user:password@``."""
    named = any(word in str(part).lower() for part in location for word in ("password", "token", "secret"))
    return not named and re.search(r":.*@", str(value), re.DOTALL) is None


def _suggest_keys(location: tuple[int | str, ...]) -> str:
    model: type[BaseModel] = Config
    for part in location[:-1]:
        annotation = model.model_fields[str(part)].annotation
        if not isinstance(annotation, type) or not issubclass(annotation, BaseModel):
            break
        model = annotation
    close = difflib.get_close_matches(str(location[-1]), model.model_fields, n=1)
    return f"did you mean {close[0]}?" if close else f"expected one of {', '.join(model.model_fields)}"


def _unreadable_files(section: BaseModel, above: tuple[str, ...]) -> Iterator[ConfigProblem]:
    for path, value in leaves(section, above):
        if isinstance(value, Path) and path not in _MAY_BE_MISSING:
            try:
                if path == ("serve", "users_file") and is_dir(value):
                    continue
                with value.open("rb"):
                    pass
            except OSError as error:
                key = ".".join(path)
                yield ConfigProblem(key, f"{key}: {str(value)!r}: expected a readable file ({error.strerror})")


def leaves(section: BaseModel, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], object]]:
    """Yield each setting's keys and value."""
    for name, value in section:
        if isinstance(value, BaseModel):
            yield from leaves(value, (*path, name))
        else:
            yield (*path, name), value
