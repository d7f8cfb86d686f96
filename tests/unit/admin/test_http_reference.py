"""Generate docs/reference/http.md from the routes, and check that the page is current."""

import ast
import inspect
import json
from collections.abc import Mapping
from itertools import pairwise
from typing import Any

from support import golden
from support.paths import ROOT
from unit.admin.fakes import FakeCommands, FakeNode

from kingbus_node.admin.auth import Access
from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.openapi import Route, document
from kingbus_node.admin.server import AdminServer
from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.config.schema import AdminSettings
from kingbus_node.util.errors import CommandRejected, Rejection

DOCS = ROOT / "docs/reference"

INTRODUCTION = """\
# Admin API reference

<!-- Made from the code by `make docs`: change node/kingbus_node/admin instead. -->

Every node serves the API at `admin.listen`: the status page at `/`, probes, metrics, and JSON under `/v1`. The same
reference is available as OpenAPI at `/openapi.json`.

- **Any node accepts any request.** It forwards commands to the leader and returns the response unchanged, including
  errors. Lists of replicas are merged from all nodes; a node that does not respond in time is named in `silent`.
- **Tokens.** If `admin.token_file` is set, the requests marked below need `Authorization: Bearer <token>`. The admin
  token allows all of them. The token in `admin.read_token_file` allows those marked *read-only*, and gets status 403
  for the others. Both files are reloaded when they change. Without `admin.token_file`, the API listens only on
  loopback, and under `/v1` the `Host` header must be an IP address, `localhost` or the name in `admin.advertise`.
  Cross-site requests cannot change anything.
- **Paths without a token** show no user names, but the metrics [name the managed servers](security.md#tokens).
- **Audit.** Commands and reads of binlog contents are [logged](security.md#audit-lines). Send your name in the header
  `X-Kingbus-User`, and your program's or command's in `X-Kingbus-Command`, as percent-encoded UTF-8.
- **Bodies** are JSON of at most 64 KiB, also once a `Content-Encoding` of gzip, deflate or zstd is decoded.
- **Errors** are RFC 9457 problem details (`application/problem+json`). `detail` is the message. Some errors have more
  fields: `missing` (GTIDs that a new source lacks), `leader`, `reasons` (why a node is not ready). A rejected command
  also has a [`code` and `parts`](#rejected-commands).
- **Problems** that make the cluster degraded or down are the [findings](#finding) of the status. Tell them apart by
  their [code](#problem-codes), because their wording may change.
- **Messages** are strings, with each suggested command between backticks. Kingbus's own programs ask for
  `application/vnd.kingbus.typed+json`, which has those commands as lists of words. That format is internal.
- **Units** are bytes, seconds and Unix time. `null` means "unknown" or "not applicable", never zero.
- **Former names** of paths, parameters and request fields still work, because the commands of 0.6.0 send them. OpenAPI
  lists them as deprecated.

| request | purpose | handled by | token |
|---|---|---|---|
"""
REJECTIONS = """\
## Rejected commands

The problem details of a command that a node or the leader has rejected have two more fields. Nodes of earlier releases
send neither. If only the leader runs an earlier release, `parts` holds `detail` as one text.

| field | type | description |
|---|---|---|
| `code` | string | The kind of rejection, from the table below. |
| `parts` | [ProblemParts](#problemparts) | `detail` in parts, with each suggested command as a list of words. |

| code | status |
|---|---|
"""
PROBLEM_CODES = """\
## Problem codes

Each [finding](#finding) has one of these codes. Later releases may add codes, but rename none. The code is empty if a
node of an earlier release has reported the finding, or has merged the status.

| code | meaning |
|---|---|
"""
HANDLER = {"any": "the receiving node", "leader": "the leader", "all": "all nodes together"}
TOKEN = {Access.PUBLIC: "none", Access.READ: "read-only", Access.ADMIN: "admin"}


def table(routes: list[Route]) -> str:
    return "\n".join(
        f"| `{route.method} {route.path}` | {route.summary} | {HANDLER[route.by]} | {TOKEN[route.access]} |"
        for route in routes
    )


def kind(schema: Mapping[str, object]) -> str:
    """Return a short type name for a schema."""
    if "$ref" in schema:
        return f"[{str(schema['$ref']).rsplit('/', 1)[-1]}](#{str(schema['$ref']).rsplit('/', 1)[-1].lower()})"
    choices = schema.get("anyOf")
    if isinstance(choices, list):
        return " or ".join(kind(one) for one in choices)
    values = schema.get("enum")
    if isinstance(values, list):
        return " or ".join(f"`{value}`" for value in values)
    items = schema.get("items")
    if isinstance(items, dict):
        return f"list of {kind(items)}"
    inner = schema.get("additionalProperties")
    if isinstance(inner, dict):
        return f"object of {kind(inner)}"
    return str(schema.get("type", "anything"))


def fields(schema: Mapping[str, object]) -> str:
    properties = schema.get("properties")
    if not isinstance(properties, dict):
        return ""
    rows = ["| field | type | description |", "|---|---|---|"]
    for name, one in properties.items():
        assert isinstance(one, dict)
        if one.get("deprecated"):
            continue
        default = "" if one.get("default") in (None, "") else f"Default: `{json.dumps(one['default'])}`."
        description = " ".join(part for part in (str(one.get("description", "")), default) if part)
        rows.append(f"| `{name}` | {kind(one)} | {description} |")
    return "\n".join(rows)


def described(schema: Mapping[str, object], label: str = "") -> str:
    text = label + str(schema.get("description", "")).replace("``", "`")
    return "\n\n".join(map(golden.filled, text.split("\n\n")))


def rejections() -> str:
    rows = (f"| `{CommandRejected('', kind).problem.code}` | {kind.value} |" for kind in Rejection)
    return REJECTIONS + "\n".join(rows)


def problem_codes() -> str:
    """Return the section that lists each code with the docstring that follows it in the source."""
    (definition,) = ast.parse(inspect.getsource(ProblemCode)).body
    meanings = {}
    for pair in pairwise(definition.body):
        match pair:
            case ast.Assign([ast.Name(name)]), ast.Expr(ast.Constant(str(text))):
                meanings[name] = " ".join(text.split())
    assert meanings.keys() == ProblemCode.__members__.keys(), "give each code in api/problem_codes.py a docstring"
    return PROBLEM_CODES + "\n".join(f"| `{code}` | {meanings[code.name]} |" for code in ProblemCode)


def page(routes: list[Route]) -> str:
    parts: dict[str, Mapping[str, object]] = {}
    sections = []
    for route in routes:
        if not route.path.startswith("/v1/") and not route.query:
            continue
        lines = [
            f"## `{route.method} {route.path}`",
            golden.filled(f"{route.summary}. Handled by {HANDLER[route.by]}."),
        ]
        if route.query:
            query = "; ".join(f"`{name}`: {meaning}" for name, meaning in route.query.items())
            lines.append(golden.filled(f"Query: {query}."))
        for schema in (route.body_schema, route.response_schema):
            definitions = (schema or {}).get("$defs", {})
            assert isinstance(definitions, dict)
            parts |= definitions
        if route.body_schema is not None:
            lines += [described(route.body_schema, "Body: "), fields(route.body_schema)]
        lines.append(golden.filled(answer(route, parts)))
        sections.append("\n\n".join(line for line in lines if line))
    sections += [rejections(), problem_codes(), "## Types"]
    sections += [f"### {name}\n\n{described(part)}\n\n{fields(part)}".rstrip() for name, part in sorted(parts.items())]
    return INTRODUCTION + table(routes) + "\n\n" + "\n\n".join(sections) + "\n"


def answer(route: Route, parts: dict[str, Mapping[str, object]]) -> str:
    schema = route.response_schema
    if schema is None:
        return f"Returns {route.success}" + (
            f", `{route.media}`." if route.media != "application/json" else ", no body."
        )
    title = schema.get("title")
    if isinstance(title, str) and "properties" in schema:
        parts.setdefault(title, schema)
        return f"Returns {route.success}, [{title}](#{title.lower()})."
    properties = schema.get("properties")
    if isinstance(properties, dict):
        return f"Returns {route.success}, an object with {', '.join(f'`{name}`' for name in properties)}."
    return f"Returns {route.success}, {kind(schema)}."


def test_http_page_is_current() -> None:
    orders: Any = FakeCommands()
    server = AdminServer(AdminSettings(), "node-1", FakeNode(), orders, Metrics("1"))
    golden.check(DOCS / "http.md", page(server.routes()))


def test_every_promised_path_is_served() -> None:
    orders: Any = FakeCommands()
    server = AdminServer(AdminSettings(), "node-1", FakeNode(), orders, Metrics("1"))
    served = {f"{route.method} {route.path}" for route in server.routes()}
    promised = """
        GET /livez, GET /readyz, GET /metrics, GET /, GET /openapi.json, GET /v1/status, GET /v1/members,
        POST /v1/members, DELETE /v1/members/{name}, POST /v1/leader/transfer, GET /v1/source, PUT /v1/source,
        POST /v1/source/stop, POST /v1/source/start, POST /v1/source/switch, GET /v1/replicas,
        DELETE /v1/replicas/{id}, GET /v1/binlogs, POST /v1/binlogs/purge
    """
    assert {" ".join(one.split()) for one in promised.split(",")} <= served


def objects(value):
    """Yield every schema with properties in an OpenAPI document."""
    if isinstance(value, dict):
        if "properties" in value:
            yield value
        value = list(value.values())
    for inner in value if isinstance(value, list) else ():
        yield from objects(inner)


def test_every_json_field_has_its_own_description():
    server = AdminServer(AdminSettings(), "node-1", FakeNode(), FakeCommands(), Metrics("1"))
    schemas = list(objects(document(server.routes(), secured=True)))
    found = {(schema.get("title"), name): one for schema in schemas for name, one in schema["properties"].items()}
    assert [key for key, one in found.items() if not one.get("description")] == [], "give the field a docstring"
    assert {"Founded", "Mended", "Losing", "Moment", "Archived", "Promoted", "Copying"} <= {title for title, _ in found}
