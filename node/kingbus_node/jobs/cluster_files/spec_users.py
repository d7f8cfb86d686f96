"""Converts between ``spec.access.users`` and the list in a directory of users, whose files are a Secret's keys."""

from collections.abc import Callable, Collection, Mapping
from typing import Final

from kingbus_node.jobs.cluster_files.files import Document
from kingbus_node.jobs.cluster_files.spec_secrets import SecretKey

_OPTIONS: Final = {"privileges": "privileges", "requireTls": "require_tls", "uncompressEvents": "uncompress_events"}
_TABLES: Final = {
    "include": "include",
    "exclude": "exclude",
    "skipGtids": "skip_gtids",
    "viewsAndTriggers": "views_and_triggers",
    "trustStatements": "trust_statements",
}


def entry_of(user: Document, keys: Collection[str], file_of: Callable[[SecretKey], str]) -> Document:
    """Return a user's item of the list. `keys` are those of the users Secret; the operator chooses the same one."""
    name = user["name"]
    # A user with a table filter has a key with a leading dot, because a plain key is a user with all tables.
    own = (f".{name}", name) if "tables" in user else (name, f".{name}")
    # The last is where `users add` keeps a password until the spec has its user.
    entry = {"user": name, "password_file": next((key for key in own if key in keys), f".{name}.password")}
    entry |= _renamed(user, _OPTIONS)
    if user.get("keepTableIds"):
        entry["keep_table_ids"] = True
    if "tables" in user:
        entry["tables"] = _renamed(user["tables"], _TABLES)
    if account := user.get("queryAs"):
        reference = account["passwordSecretRef"]
        file = file_of(SecretKey(reference["name"], reference.get("key", "password")))
        entry["query_as"] = {"user": account["user"], "password_file": file}
    return entry


def user_of(entry: Document, key_of: Callable[[str], SecretKey]) -> Document:
    """Return the user from which `entry_of` makes this item."""
    user = {"name": entry["user"]} | {field: entry.get(key, False) for field, key in _OPTIONS.items()}
    if entry.get("keep_table_ids"):
        user["keepTableIds"] = True
    if "tables" in entry:
        user["tables"] = _renamed(entry["tables"], {new: old for old, new in _TABLES.items()})
    if account := entry.get("query_as"):
        secret, key = key_of(account["password_file"])
        reference = {"name": secret}
        if key != "password":  # the default
            reference["key"] = key
        user["queryAs"] = {"user": account["user"], "passwordSecretRef": reference}
    return user


def password_key(entry: Document, before: Document | None) -> str:
    """Return the key under which the operator looks for a user's password. `before` is its item before the command, or
    None for a new user.

    A user with a table filter (``tables``) has the key ``.NAME``, and any other ``NAME``. A dotted key never works
    without a filter. It loses its dot only if this command lifts the filter, not if an edit has lost it.
    """
    name = entry["user"]
    file = entry["password_file"]
    # An existing user keeps its key, unless this command adds or removes its filter.
    if file in (name, f".{name}") and before is not None and ("tables" in before) == ("tables" in entry):
        return str(file)
    return f".{name}" if "tables" in entry else str(name)


def _renamed(values: Document, names: Mapping[str, str]) -> Document:
    """Return the values whose keys are in `names`, each under its new name there."""
    return {new: values[old] for old, new in names.items() if old in values}
