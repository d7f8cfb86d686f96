"""The result of comparing a server's new copy with its original. It is kept with the journal, so that a later run can
continue the comparison, and can report it.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto
from typing import Final, Self

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.dialect import quote
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.journal import Attachment
from kingbus_node.jobs.copies.own_accounts import LOCAL_HOSTS
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Text

MAX_DIFFERENCES: Final = 100
"""The number of differences that a report keeps. The server's mark lists all tables."""
_SHOWN: Final = 10
_STORED_FAILURE: Final = "The load has failed."
"""Stored as a remark in place of `has_load_failed`, because earlier releases refuse a report with an unknown field."""


class Proof(StrEnum):
    """The states of a copy's comparison. The values are stored, and the last four are those of the JSON output."""

    LOADED = auto()  # a whole dump was loaded, and nothing has changed it since
    CLONED = auto()  # it can be compared once it has caught up
    DIFFERS = auto()  # the command has failed for that reason
    EQUAL = auto()
    ACCEPTED = auto()  # it differs, and the user has chosen to go on
    NOT_COMPARED = auto()


@dataclass(slots=True)
class FillReport:
    """The state of one copy. The field names are stored, except the last."""

    proof: Proof = Proof.NOT_COMPARED
    origin: str = ""  # the `SqlDump.name`, or the donor of a clone
    gtids: str | None = None  # those of a dump; None for a clone
    position: str = ""  # its FILE:POSITION, if GTIDs will not do
    tables: int = 0  # the number that were compared
    objects: int = 0  # the same for databases, views, stored programs and accounts
    differences: list[str] = field(default_factory=list)
    """A line for each, and then any SQL that the server has refused. Before the comparison, only the refusals."""
    remarks: list[Text] = field(default_factory=list)  # sentences on what was not compared
    kept_accounts: list[str] = field(default_factory=list)
    kept_extensions: list[str] = field(default_factory=list)
    has_load_failed: bool = field(default=False, metadata={"sparse": True})  # and was not merely interrupted

    def __post_init__(self) -> None:
        self.proof = Proof(self.proof)

    @classmethod
    def read(cls, session: DbaSession) -> Self:
        """Return the server's report, or one that says "not compared". Raises ServerError and OperationError."""
        report = journal.read_attachment(session, Attachment.REPORT, lambda values: cls(**values)) or cls()
        report.has_load_failed = _STORED_FAILURE in report.remarks
        # Remarks are stored as plain text.
        report.remarks = [read_message(str(remark)) for remark in report.remarks if remark != _STORED_FAILURE]
        return report

    def statement(self) -> str:
        """Return the statement that saves this report."""
        remarks = [*self.remarks, _STORED_FAILURE] if self.has_load_failed else self.remarks
        return journal.attach(Attachment.REPORT, replace(self, remarks=remarks, has_load_failed=False))

    def save(self, session: DbaSession) -> None:
        """Save this report, even on a read-only server. Raises ServerError."""
        run_while_read_only(session, self.statement())

    def lines(self) -> Iterator[Text]:
        """Yield the sentences that tell the user of a finished command what was kept and compared."""
        if self.kept_accounts:
            # A name has the form 'user'@'host'. The command's own login may be kept too, and have any host.
            are_local = all(name.endswith(tuple(map(quote, LOCAL_HOSTS))) for name in self.kept_accounts)
            yield f"Kept the server's own {'local ' if are_local else ''}accounts: {', '.join(self.kept_accounts)}."
        if self.kept_extensions:
            yield f"Kept the server's own plugins and components: {', '.join(self.kept_extensions)}."
        if self.proof is Proof.EQUAL:
            tables = f"{self.tables:,} {'table' if self.tables == 1 else 'tables'}"
            others = f"{self.objects:,} other {'object' if self.objects == 1 else 'objects'}"
            yield f"Compared {tables} and {others} with {self.origin}: all are equal."
        elif self.proof is Proof.ACCEPTED:
            yield f"Accepted these differences from {self.origin}: {summarize(self.differences)}."
            yield from _with_sql(self.differences)
            yield "The server is marked: it is no candidate, no donor and no source of backups."
        # There was no comparison. A remark would give the reason, and a dump without fingerprints leaves none.
        elif not self.remarks:
            yield "The data was not compared, because it came without fingerprints."
        yield from self.remarks

    def to_json(self) -> dict[str, object]:
        """Return the report's fields in a command's JSON output."""
        # These two states say only that a comparison is still to come.
        proof = Proof.NOT_COMPARED if self.proof in (Proof.LOADED, Proof.CLONED) else self.proof
        return {
            "compared": proof.value,
            "compared_tables": self.tables,
            "compared_objects": self.objects,
            "differences": self.differences,
            "kept_accounts": self.kept_accounts,
        }


class CopyDiffersError(OperationError):
    """A copy that is not equal to its original. `differences` are those of its report."""

    def __init__(self, server: object, report: FillReport) -> None:
        advice = (
            "Run this again to copy the data once more, or add --accept-differences to go on with this copy, which is "
            "then no candidate and no donor"
        )
        super().__init__(
            f"{server} differs from {report.origin}",
            Reason.DIFFERS,
            cause=summarize(report.differences),
            advice="\n".join([advice, *_with_sql(report.differences)]),
        )
        self.differences = report.differences


def summarize(differences: Sequence[str], shown: int = _SHOWN) -> str:
    """Return the first differences on one line."""
    more = "; and more" if len(differences) > shown else ""
    return "; ".join(difference.partition("\n")[0] for difference in differences[:shown]) + more


def _with_sql(differences: Sequence[str]) -> list[str]:
    """Return in full, and indented, the differences that quote the SQL which the server has refused."""
    return [f"  {difference}" for difference in differences if "\n" in difference]
