"""``cluster/haproxy.cfg``, which routes applications to the source. docs/reference/haproxy.md gives its rules.

HAProxy polls each node by itself, so that a silent one delays nothing, and keeps the newest answer in a variable. Only
that variable routes: the states of HAProxy's servers would not do, because they all start as UP.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from kingbus_node.jobs.cluster_files.files import HAPROXY, ClusterFiles, write_private
from kingbus_node.util.addresses import Address

_TEMPLATE: Final = """\
# Kingbus updates the `server` lines and `servers=`, and keeps your other edits.
global
  set-var proc.heard int(0)

defaults
  mode tcp
  retries 0
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  timeout check 3s

frontend applications
  bind 127.0.0.1:3306
  # After a start, wait for the nodes' first answers.
  tcp-request inspect-delay 1s
  tcp-request content accept if { date(0,ms),sub(proc.started) gt 500 } || { var(proc.manual) -m found } || WAIT_END
  default_backend source

backend source
  # If the source stops accepting connections, another server may return in its place. Wait for a node to confirm it.
  tcp-request content set-var(proc.tried,ifnotset) date(0,ms)
  tcp-response content unset-var(proc.tried)
  acl lost date(0,ms),sub(proc.tried) gt 2000
  acl informed nbsrv(nodes) gt 0
  acl informed stopping
  use-server %[var(proc.source)] if informed !lost || { var(proc.manual) -m found }
  option httpchk
  http-check send uri /keep hdr name %[srv_name]
  default-server check addr 127.0.0.1 port 8079 inter 200ms fastinter 50ms downinter 100ms rise 1
  # With weight 0, no other server is a fallback.
  default-server weight 0 on-marked-down shutdown-sessions
@SERVERS@
listen nodes
  bind 127.0.0.1:8079 thread 1
  mode http
  timeout server 3s
  # A person's choice counts only while no node with a quorum answers.
  http-request set-var(proc.source) var(proc.manual) if { date,sub(proc.heard) ge 3 }
  # The checks of the backend above end the sessions of every other server.
  http-request return status 503 if { path /keep } { req.hdr(name),strcmp(proc.source) -m bool }
  http-request return status 200 if { path /keep }
  # Ask every node, and remember the answer with the highest log index.
  http-request set-uri /route?servers=@LIST@
  acl knows res.hdr(kingbus-index) -m found
  acl newest res.hdr_val(kingbus-index),sub(proc.index) ge 0
  acl newest date,sub(proc.heard) gt 10
  http-response set-var(proc.started,ifnotset) date(0,ms)
  http-response allow unless knows newest
  http-response set-var(proc.source) res.hdr(kingbus-source)
  http-response set-var(proc.index) res.hdr_val(kingbus-index)
  http-response set-var(proc.heard) date
  http-response unset-var(proc.manual)
  http-response unset-var(proc.tried)
  use-server %[req.hdr(name)] if TRUE
  force-persist if TRUE
  http-reuse always
  option httpchk
  http-check send meth GET ver HTTP/1.1 hdr host kingbus hdr name %[srv_name]
  default-server check addr 127.0.0.1 port 8079 inter 200ms rise 1
@NODES@"""
_TLS: Final = "  default-server ssl verify required ca-file /etc/haproxy/kingbus.crt\n"
_LIST: Final = re.compile(r"(?<=/route\?servers=)[\w.:,-]*")
_SECTION: Final = re.compile(r"\s*(listen|frontend|backend|defaults|global|peers|ring)\b")


def configuration(servers: Sequence[Address], nodes: Sequence[Address], *, tls: bool) -> str:
    """Return the configuration for these database servers, and the admin APIs of these nodes."""
    return (
        _TEMPLATE.replace("@SERVERS@", "".join(map(_line, servers)))
        .replace("@LIST@", ",".join(map(_name, servers)))
        .replace("@NODES@", (_TLS if tls else "") + "".join(map(_line, nodes)))
    )


def write_configuration(files: ClusterFiles) -> str | None:
    """Create or update the file of a cluster with failover. Return a note if that changed it. Raises OSError."""
    source = files.config.source
    if not files.hosts or source.failover.mode == "off":
        return None
    admins = {host: files.config_of(host).admin for host in files.hosts}
    nodes = [Address(host, admin.listen.port) for host, admin in admins.items()]
    text = configuration(source.servers, nodes, tls=any(admin.tls.cert for admin in admins.values()))
    path = files.directory / HAPROXY
    note = f"{path} lets HAProxy route applications to the source."
    if path.exists():
        if updated := _update(path.read_bytes().decode(errors="surrogateescape"), source.servers, nodes):
            text, note = updated, f"{path} has changed. If you use HAProxy, install that file and reload it."
        else:
            note = f"{path} is left as it is, because Kingbus cannot find its lists there. Compare it with {path}.new."
            path = path.with_name(f"{HAPROXY}.new")
    content = text.encode(errors="surrogateescape")
    if path.exists() and path.read_bytes() == content:
        return None
    write_private(path.resolve(), content, 0o644)
    return note


def _update(text: str, servers: Sequence[Address], nodes: Sequence[Address]) -> str | None:
    """Return an edited configuration with these servers and nodes, or None if it lacks one of the lists."""
    lines = (text if text.endswith("\n") else text + "\n").splitlines(keepends=True)
    for section, addresses in (("source", servers), ("nodes", nodes)):
        if not (found := _server_lines(lines, section)):
            return None
        wanted = {_name(address): _line(address) for address in addresses}
        for number, name in found.items():
            if wanted.pop(name, None) is None:
                lines[number] = ""
        end = max(found) + 1
        lines[end:end] = wanted.values()
    names = ",".join(_server_lines(lines, "source").values())
    updated, count = _LIST.subn(names, "".join(lines))
    return updated if count else None


def _server_lines(lines: Sequence[str], section: str) -> dict[int, str]:
    """Return the names of a section's servers by line number, except those that a person has named."""
    found, is_inside = {}, False
    for number, line in enumerate(lines):
        if _SECTION.match(line):
            is_inside = line.split()[1:2] == [section]
        elif is_inside and (server := re.match(r"\s*server\s+([\w.:-]+:\d+)\s", line)):
            found[number] = server[1]
    return found


def _name(address: Address) -> str:
    return f"{address.host}:{address.port}"  # HAProxy allows no brackets in a name


def _line(address: Address) -> str:
    return f"  server {_name(address)} {address}\n"
