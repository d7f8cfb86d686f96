"""Gives a server that is filled or restored the source's settings, and the objects that belong to no database."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus_node.dbserver.behaviour.carry import carry_statement, outlasts_restart
from kingbus_node.dbserver.behaviour.compare import Difference, compare_behaviour
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.jobs.copies.plugins import Plugin, install_components, install_or_register
from kingbus_node.jobs.copies.source_setup import await_behaviour, source_behaviour
from kingbus_node.store.behaviour import Kind, ServerSetup
from kingbus_node.store.metadata import Metadata
from kingbus_node.util.suggestions import shell_words

_BEFORE_LOAD: Final = (
    *("character_set_collations", "default_collation_for_utf8mb4", "partial_revokes", "max_heap_table_size"),
    *("innodb_ft_enable_stopword", "innodb_encrypt_tables", "innodb_default_encryption_key_id"),
    "mysql56_temporal_format",
)
"""The settings that decide what a load creates. The others come later, because some would limit or stop it."""
_EXTENSIONS: Final = (Kind.PLUGIN, Kind.COMPONENT, Kind.AUTHENTICATION)
_WITH_DATA: Final = (Kind.FUNCTION, Kind.REFERENCE_SYSTEM, Kind.SERVER)
"""These are taken as they were at the time of the copy: the binlog that follows would fail on one that exists."""
_EXISTS: Final = (1125, 1476, 1968)  # a function, a server or a plugin, whose row an interrupted load has deleted


def is_removed_by_fill(difference: Difference) -> bool:
    """Return whether a fill or a restore removes a difference by itself."""
    if difference.is_settable or difference.own_value:
        return difference.is_settable
    return difference.kind in _WITH_DATA or (difference.kind in _EXTENSIONS and bool(difference.statement))


def how_to_accept(differences: Iterable[Difference]) -> str:
    """Return the options with which a command accepts these differences."""
    return " ".join(f"--accept-difference {shell_words(name)}" for name in dict.fromkeys(d.name for d in differences))


class SameBehaviour:
    """Makes the session's server behave as the source. Methods raise OperationError and ServerError.

    :param setup: that of the donor or the backup; None if there is none, or an earlier release has taken the backup
    :param is_strict: the server may become the database, so a difference that remains is an error
    """

    def __init__(
        self,
        session: DbaSession,
        metadata: Metadata,
        setup: ServerSetup | None,
        accepted: Collection[str],
        *,
        is_strict: bool,
    ) -> None:
        self._session = session
        self._metadata = metadata
        self._setup = setup
        self._accepted = accepted
        self._is_strict = is_strict
        self._shown: set[str] = set()  # the differences that a dry run counts as removed

    def check(self) -> None:
        """Refuse a server that needs a restart or a decision. This changes nothing."""
        if self._is_strict:
            self._refuse([one for one in self._differences() if not is_removed_by_fill(one)], "Nothing was copied")

    def before_load(self) -> None:
        """Install, create and set what the load of a dump depends on."""
        failed = self._create(self._missing_extensions())
        if self._setup is not None:
            copied = compare_behaviour(self._setup.behaviour, await_behaviour(self._session), self._accepted)
            failed += self._create([one for one in copied if one.kind in _WITH_DATA and is_removed_by_fill(one)])
        failed += self._set([one for one in self._differences() if one.name in _BEFORE_LOAD])
        self._report(failed, "Nothing was copied")

    def after_load(self, originals: Mapping[str, str] | None = None, *, replicates: bool = False) -> set[str]:
        """Give the server the source's settings, and return the names of those that it has got.

        `originals` are the server's own values of the settings that have temporary ones now.
        """
        failed = self._create(self._missing_extensions())
        settable = (one for one in self._differences(originals) if one.is_settable)
        differences = [one for one in settable if not (replicates and one.may_stop_replication)]
        failed += self._set(differences)
        self._report(failed, "It has the data")
        return {one.name for one in differences} - {one.name for one in failed}

    def _differences(self, originals: Mapping[str, str] | None = None) -> list[Difference]:
        own = await_behaviour(self._session)
        changed = {name: value for name, value in (originals or {}).items() if name in own.settings}
        own = replace(own, settings={**own.settings, **changed})
        source = source_behaviour(self._metadata, self._setup, own)
        return [
            one
            for one in compare_behaviour(source, own, self._accepted)
            if one.name not in self._shown
            if source.unread or not one.is_unknown  # the load is going to bring the tables that the server lacks
        ]

    def _missing_extensions(self) -> list[Difference]:
        return [one for one in self._differences() if one.kind in _EXTENSIONS and is_removed_by_fill(one)]

    def _create(self, differences: Sequence[Difference]) -> list[Difference]:
        """Create the missing objects, and return those that the server refuses."""
        session = self._session
        definitions = {} if self._setup is None else self._setup.definitions
        failed = []
        for one in differences:
            statement = one.statement or definitions.get(one.kind.key(one.name))
            if not statement:  # a backup has its servers only as rows of mysql.servers
                continue
            session.observer.step(f"Give {session.address} the source's {one.kind} {one.name}")
            try:
                self._create_one(one, statement)
            except (QueryError, Refused) as error:
                if error.code not in _EXISTS:
                    failed.append(replace(one, remedy=f"the server has refused it: {error}"))
            self._note_as_shown(one)
        return failed

    def _create_one(self, difference: Difference, statement: str) -> None:
        session = self._session
        if difference.kind is Kind.COMPONENT:
            install_components(session, [difference.value])
        elif difference.kind in _EXTENSIONS and re.fullmatch(r"\w+", difference.name, re.ASCII):
            install_or_register(session, Plugin(difference.name, difference.value))
        elif difference.kind is Kind.SERVER:  # a dry run must not show its password
            session.after_changes(partial(run_while_read_only, session, statement))
        else:
            run_while_read_only(session, statement)

    def _set(self, differences: Sequence[Difference]) -> list[Difference]:
        """Set the settable ones, and return those that the server refuses."""
        session = self._session
        if not (settable := [one for one in differences if one.is_settable]):
            return []
        session.observer.step(f"Give {session.address} the source's {', '.join(one.name for one in settable)}")
        can_persist = session.can_persist
        failed = []
        lines = []
        for one in settable:
            try:
                session.run(carry_statement(session.dialect, one.name, one.value, persist=can_persist))
            except (QueryError, Refused) as error:
                failed.append(replace(one, remedy=f"the server has refused that: {error}"))
                continue
            session.assume({one.name: one.value})
            self._note_as_shown(one)
            # A line for init_connect would replace the fence.
            if not (can_persist and outlasts_restart(session.dialect, one.name)) and one.name != "init_connect":
                lines.append(one.option)
        if lines:
            session.observer.note(
                f"To keep that after a restart, {session.address} needs in my.cnf: {'; '.join(lines)}"
            )
        return failed

    def _note_as_shown(self, difference: Difference) -> None:
        if self._session.observer.dry_run:
            self._shown.add(difference.name)

    def _report(self, failed: Sequence[Difference], state: str) -> None:
        if self._is_strict:
            self._refuse(failed, state)
        for one in failed:
            self._session.observer.note_once(f"{self._session.address} {one.describe()}.")

    def _refuse(self, obstacles: Sequence[Difference], state: str) -> None:
        if obstacles:
            facts = "; it ".join(one.describe() for one in obstacles)
            raise OperationError(
                f"{self._session.address} would not behave as the source does. It {facts}. {state}",
                Reason.SETTINGS,
                advice=f"Correct that and run this again. If it is deliberate, add {how_to_accept(obstacles)}",
            )
