"""What requests may carry: the JSON bodies of the admin API, checked before anything is done."""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import Annotated, TypeVar

from aiohttp import web
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, ValidationError, field_validator

from kingbus_node.cluster.roster import MemberKind
from kingbus_node.store.entry import Json
from kingbus_node.util.addresses import MYSQL_PORT, RAFT_PORT, with_port
from kingbus_node.util.declined import Declined


class _Body(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, defer_build=True)


_BodyT = TypeVar("_BodyT", bound=_Body)
_NodeAddress = Annotated[str, AfterValidator(lambda text: with_port(text, RAFT_PORT))]
_ServerAddress = Annotated[str, AfterValidator(lambda text: with_port(text, MYSQL_PORT))]


class Birth(_Body):
    """How a cluster begins, on the node that is asked. An order with a ``cluster_id`` can be given again."""

    cluster_id: str | None = Field(default=None, pattern=r"^[A-Za-z0-9-]{1,64}$", description="null: a new one")
    disk: str | None = Field(default=None, pattern=r"^\d{1,19}$", description="refused if this node has another one")
    voters: int = Field(default=1, ge=1, le=99, description="so many nodes vote before the source is read; not 2")
    from_this_log: bool = Field(
        default=False, description="give up what only other nodes hold: their majority is gone for good"
    )
    from_archive: bool = Field(default=False, description="with the log that the archive has: all disks are lost")
    archive: str | None = Field(
        default=None, pattern=r"^[A-Za-z0-9-]{1,64}$", description="which one, where `archive.url` has several"
    )

    @field_validator("voters")
    @classmethod
    def _a_second_waits_for_a_third(cls, value: int) -> int:
        if value == 2:
            raise ValueError("expected 1, or at least 3: a second voter waits for a third")
        return value


class NewMember(_Body):
    """A node that shall belong to the cluster. It receives the log first, and votes when it has caught up."""

    address: _NodeAddress = Field(description="where the other nodes reach it: its raft.advertise")
    name: str = Field(default="", description="its node.name; it tells it itself if this is left out")
    role: MemberKind = "voter"
    priority: int = Field(default=0, ge=-1000, le=1000, description="leadership drifts to the highest")


class Transfer(_Body):
    """Who shall lead."""

    to: str | None = Field(default=None, description="a member's name; null: the best of the others")


class SourceTls(_Body):
    mode: str


class SourceRetry(_Body):
    initial: float | str | None = None
    max: float | str | None = None


class SourceChanges(_Body):
    """Settings of the source: what is not given stays as it is. The values are those of the configuration file.

    ``tls``: its mode; none laxer than that of the nodes' own files.
    """

    endpoints: list[str] | None = None
    flavor: str | None = None
    user: str | None = None
    server_id: int | None = None
    semi_sync: bool | None = None
    compression: list[str] | None = None
    tls: SourceTls | None = None
    start: str | None = None
    retry: SourceRetry | None = None

    def changes(self) -> dict[str, Json]:
        """What is given."""
        return self.model_dump(exclude_none=True, exclude={"force", "accept_purged", "begin_anew"})


class Switch(SourceChanges):
    """Another server to read from. ``endpoints`` is needed."""

    endpoints: list[str] = Field(min_length=1)
    force: bool = Field(default=False, description="allow it to lack transactions that the log holds")
    accept_purged: bool = Field(
        default=False,
        description="what it has purged and the log does not hold counts as executed and purged from then on",
    )
    begin_anew: bool = Field(
        default=False, description="give up all that the log holds, and begin as a new cluster would with this source"
    )


class Promotion(_Body):
    """Which server shall take the source's place."""

    to: _ServerAddress | None = Field(default=None, description="HOST:PORT; null: the one that is best placed")
    accept_loss: bool = Field(default=False, description="also if transactions may be missing that clients have seen")
    dry_run: bool = Field(default=False, description="only say what would be done")


class Readmission(_Body):
    """Which former source shall replicate from the cluster."""

    server: _ServerAddress = Field(description="HOST:PORT")


class PurgeOrder(_Body):
    """Which binlog files shall go: one of the two."""

    to: str | None = Field(default=None, description="the oldest file to keep")
    before: float | None = Field(
        default=None, allow_inf_nan=False, description="Unix time: files with nothing newer go"
    )
    dry_run: bool = Field(default=False, description="only say what would go, and whom it would cut off")
    keep_archived: bool = Field(
        default=False, description="delete only the copies on the disks, and keep serving the files from the archive"
    )


class MendOrder(_Body):
    """Which file of the log is to be fetched again."""

    segment: str = Field(pattern=r"^\d{20}\.log$", description="the name of a segment's file, as a report names it")


async def read_body(request: web.Request, model: type[_BodyT]) -> _BodyT:
    """The request's body as `model`. ``Declined`` with 400, 415 or 422 when it is something else."""
    if request.content_type != "application/json":
        # Also what keeps pages of other sites out: browsers ask before they send this type across sites.
        raise Declined(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "expected a body of Content-Type: application/json")
    try:
        document: object = json.loads(await request.read())
    except (ValueError, RecursionError) as error:  # RecursionError: brackets within brackets
        raise Declined(HTTPStatus.BAD_REQUEST, f"expected a JSON object as body: {error}") from error
    try:
        return model.model_validate(document)
    except ValidationError as error:
        told = [_explained(".".join(map(str, one["loc"])), one["type"], one["msg"]) for one in error.errors()]
        raise Declined(HTTPStatus.UNPROCESSABLE_ENTITY, "; ".join(told)) from None  # the values may be secrets


def _explained(path: str, kind: str, message: str) -> str:
    if kind == "extra_forbidden":
        message = "unknown key"
    return f"{path}: {message}" if path else message
