"""The statements that give an account a second password, and take the first one away.

They change nothing else about the account, put no password into a binlog, and cannot fail on a replica that lacks the
account or has it with another plugin.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kingbus_node.dbserver.dba.privileges import Job, privilege_refusal
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import Dialect, quote, quote_name
from kingbus_node.dbserver.executor import Executor
from kingbus_node.dbserver.facts.credentials import Credentials
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.password_hashes import StoredPassword

_SYSTEM_USER: Final = "SYSTEM_USER"  # an account that has it can only be changed by another that has it
_MARIADB_VALIDATORS: Final = ("simple_password_check", "cracklib_password_check", "password_reuse_check")
SET_STRICT: Final = "SET GLOBAL strict_password_validation = {}"


def check_may_alter(session: DbaSession, accounts: Iterable[Credentials]) -> None:
    """Raise OperationError unless the DBA's account can change these accounts. Also raises ServerError."""
    session.take_on(Job.ALTER_ACCOUNT)
    is_limited = session.dialect.has_dynamic_privileges and not session.grants.has(_SYSTEM_USER)
    if is_limited and any(read_grants(session, account.name).has(_SYSTEM_USER) for account in accounts):
        raise privilege_refusal(session.grants, session.login.user, session.address, session.job, [_SYSTEM_USER])


def can_accept_both(dialect: Dialect, account: Credentials, old: bytes) -> bool:
    """Return whether the account can keep `old` beside a new password. With two methods of PARSEC, MariaDB 11.8 drops
    the connection of a client that has the second password.
    """
    return dialect.has_second_password and bool(old) and "parsec" not in account.plugins


def add_password(server: Executor, account: Credentials, old: bytes, new: bytes) -> list[str]:
    """Return the statements after which the account accepts `new`, and if it `can_accept_both` also `old`.

    An account that has missed an earlier change, and so lacks `old`, loses the password that it has instead.
    """
    current = account.method_for(old)
    has_second = can_accept_both(server.dialect, account, old)
    if server.dialect.takes_password_hash:
        outdated = current or next(method for method in account.methods if method.is_password)
        methods = list(account.methods)
        at = account.methods.index(outdated)
        methods[at : at + 1] = [outdated.replaced(new), *([current or outdated.replaced(old)] if has_second else [])]
        return [_with_methods(server, account, methods)]
    if not has_second:
        return [_with_text(server, account, new)]
    # RETAIN keeps the primary password, and fails on a replica whose account has another plugin, or no password.
    primary = _with_text(server, account, old) if current is None else _with_hash(server, account, current)
    return [primary, f"{_with_text(server, account, new)} RETAIN CURRENT PASSWORD"]


def discard_password(server: Executor, account: Credentials, old: bytes, new: bytes) -> list[str]:
    """Return the statements after which an account that accepts `new` refuses `old`."""
    kept = account.method_for(new)  # a dry run has not added it
    if server.dialect.takes_password_hash:
        methods = [method for method in account.methods if not method.matches(old)]
        added = [] if kept else [method.replaced(new) for method in account.methods if method.matches(old)]
        return [_with_methods(server, account, [*added, *methods])]
    primary = [] if kept is None or kept == account.methods[0] else [_with_hash(server, account, kept)]
    return [*primary, f"{_alter(account)} DISCARD OLD PASSWORD"] if server.dialect.has_second_password else []


def copy_passwords(server: Executor, account: Credentials) -> list[str]:
    """Return the statements that give the server's account of this name the passwords of another server's."""
    if server.dialect.takes_password_hash:
        return [_with_methods(server, account, account.methods)]
    primary, *secondary = (_with_hash(server, account, method) for method in account.methods)
    return [*secondary, f"{primary} RETAIN CURRENT PASSWORD"] if secondary else [primary]


def insists_on_text(variables: Mapping[str, str]) -> bool:
    """Return whether a MariaDB server refuses a new password's hash, because it cannot validate that."""
    validates = any(name.startswith(_MARIADB_VALIDATORS) for name in variables)
    return validates and variables.get("strict_password_validation") == "ON"


def allowing_hashes(variables: Mapping[str, str], statements: Sequence[str]) -> Sequence[str]:
    """Return the statements as a batch in which a server that `insists_on_text` takes hashes."""
    if not insists_on_text(variables):
        return statements
    return [SET_STRICT.format("OFF"), *statements, SET_STRICT.format("ON")]


def _alter(account: Credentials) -> str:
    return f"ALTER USER IF EXISTS {account.name}"


def _with_text(server: Executor, account: Credentials, password: bytes) -> str:
    """MySQL checks the password against its policy, and logs a hash in its place."""
    return f"{_alter(account)} IDENTIFIED BY {quote(server.secret(password.decode(errors='surrogateescape')))}"


def _with_hash(server: Executor, account: Credentials, method: StoredPassword) -> str:
    stored = server.secret(f"0x{method.stored.hex()}", "hash")
    return f"{_alter(account)} IDENTIFIED WITH {quote_name(method.plugin)} AS {stored}"


def _with_methods(server: Executor, account: Credentials, methods: Iterable[StoredPassword]) -> str:
    def clause(method: StoredPassword) -> str:
        using = f" USING {quote(server.secret(method.stored.decode(), 'hash'))}" if method.stored else ""
        return quote_name(method.plugin) + using

    return f"{_alter(account)} IDENTIFIED VIA {' OR '.join(map(clause, methods))}"
