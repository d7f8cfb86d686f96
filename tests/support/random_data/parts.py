"""A part of a random schema: a few objects that can be created without the other parts."""

from collections.abc import Callable
from dataclasses import dataclass, field

import pymysql

from support.random_data.session import RawSession, is_refusal, quote_name

LAX_MODE = "ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO"
"""The sql_mode that admits the most values."""


@dataclass(slots=True)
class Part:
    """The statements that create some objects of a database, and later ones that change them."""

    database: str
    names: list[str]
    statements: list[str]
    changes: list[str] = field(default_factory=list)
    """Small changes, in random order. Each may be refused, or change nothing."""
    write: Callable[[], str] | None = None
    """Returns a statement of an application, which a replica applies exactly."""
    zone: str = "+00:00"
    """The session's time zone for all of these."""
    accepted: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)
    """Statements that the server refused, with its reasons. The generator leaves the finer rules to the server."""

    def enter(self, session: RawSession) -> None:
        """Give the session this part's database and settings."""
        session.run(f"SET NAMES utf8mb4, sql_mode = '{LAX_MODE}', time_zone = '{self.zone}'")
        session.run(f"USE {quote_name(self.database)}")

    def create(self, session: RawSession) -> None:
        """Run the statements. The server may refuse any of them."""
        self.enter(session)
        self.accepted, self.refused = [], []
        for statement in self.statements:
            if reason := refusal(session, statement):
                self.refused.append(f"{reason}: {statement}")
            else:
                self.accepted.append(statement)

    def change(self, session: RawSession) -> str:
        """Make the first of the changes that has an effect, and return it, or ''."""
        self.enter(session)
        for statement in self.changes:
            try:
                if session.run(statement) or not statement.startswith(("INSERT", "UPDATE", "DELETE")):
                    return statement
            except pymysql.MySQLError as error:
                if not is_refusal(error):
                    raise
        return ""


def refusal(session: RawSession, statement: str) -> str:
    """Run a statement, and return the server's reason if it refuses."""
    try:
        session.run(statement)
    except pymysql.MySQLError as error:
        if not is_refusal(error):
            error.add_note(f"in {statement}")
            raise
        return str(error)
    return ""
