"""``cluster/haproxy.cfg``, which routes applications to the servers. docs/reference/haproxy.md gives its rules.

HAProxy polls each node by itself, so that a silent one delays nothing, and keeps the newest answer in a variable. Only
that variable routes: the states of HAProxy's servers would not do, because they all start as UP.
"""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from kingbus_node.jobs.cluster_files.files import HAPROXY, ClusterFiles, write_private
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import exists

_TEMPLATE: Final = """\
@FORMAT@#
# This file routes applications to the source and the replicas of a Kingbus cluster. It needs HAProxy 2.6 or newer.
# Kingbus updates the `server` lines and `servers=`, and keeps your other edits.
#
# To install the file, check it and load it, run as root:
#   cp cluster/haproxy.cfg /etc/haproxy/haproxy.cfg
#   cp cluster/certs/ca.crt /etc/haproxy/kingbus.crt
#   haproxy -c -f /etc/haproxy/haproxy.cfg && systemctl reload-or-restart haproxy
#
# Applications write through port 3306, and can read from the replicas through port 3308. Both ports accept only local
# connections until you change their `bind` lines. You should not need to edit anything else.
#
# HAProxy asks each Kingbus node five times a second which server is the source, and keeps these variables:
#   proc.source   the server that gets the applications' connections
#   proc.index    the log index of the answer that named it; a higher index is newer
#   proc.heard    when that answer arrived, in seconds
#   proc.started  when the first node responded, in milliseconds
#   proc.tried    since when connections to the source have not succeeded, in milliseconds
#   proc.manual   the server that an administrator has named; see "Route by hand" in the Kingbus manual
#   proc.readers  the replicas that take reads
#   proc.full     those of them that are near max_connections, and get no new sessions
#   proc.checked  when that list was last confirmed, with every other server marked as DOWN, in seconds
#   proc.fallback "none" if reads must not go to the source
global
@DROP_ROOT@  set-var proc.heard int(0)

defaults
  mode tcp
  retries 0
  timeout connect 5s
  # HAProxy closes a session that is silent for this long.
  timeout client 1h
  timeout server 1h
  timeout check 3s

# Applications connect here. Change `bind` to accept them from other hosts.
frontend applications
  bind 127.0.0.1:3306
  # After a start, wait for the nodes' first answers.
  tcp-request inspect-delay 1s
  tcp-request content accept if { date(0,ms),sub(proc.started) gt 500 } || { var(proc.manual) -m found } || WAIT_END
  default_backend source

# The database servers. Only the one in proc.source gets connections.
backend source
@MISSING_HOSTS@\
  # If the source stops accepting connections, another server may return in its place. Wait for a node to confirm it.
  tcp-request content set-var(proc.tried,ifnotset) date(0,ms)
  tcp-response content unset-var(proc.tried)
  acl lost date(0,ms),sub(proc.tried) gt 2000
  # Route only while some node responds, or while this process is being replaced by a reload.
  acl informed nbsrv(nodes) gt 0
  acl informed stopping
  use-server %[var(proc.source)] if informed !lost || { var(proc.manual) -m found }
  # These checks go to `listen nodes` below, not to the servers. They mark every server but the source as DOWN.
  option httpchk
  http-check send uri /keep hdr name %[srv_name]
  default-server check addr 127.0.0.1 port 8079 inter 200ms fastinter 50ms downinter 100ms rise 1
  # Weight 0 keeps HAProxy from choosing another server by itself when the source is unavailable.
  default-server weight 0 on-marked-down shutdown-sessions
@SERVERS@
# Applications that only read connect here. Each cluster on this host needs a port of its own.
frontend readers
  bind 127.0.0.1:3308
  tcp-request inspect-delay 1s
  tcp-request content accept if { date(0,ms),sub(proc.started) gt 500 } || { var(proc.manual) -m found } || WAIT_END
  # Use the replicas if a node has confirmed their list in the last 10 seconds. Otherwise use the source, if allowed.
  use_backend read-replicas if { date,sub(proc.checked) le 10 } { nbsrv(read-replicas) gt 0 }
  use_backend source unless { var(proc.fallback) -m str none }

# The database servers again. The checks mark those that are not in proc.readers as DOWN.
backend read-replicas
@MISSING_HOSTS@\
  balance leastconn
  timeout connect 2s
  option httpchk
  http-check send uri /read hdr name %[srv_name]
  default-server check addr 127.0.0.1 port 8079 inter 200ms fall 1 on-marked-down shutdown-sessions
  # A server that refuses a connection may come back empty. Keep it DOWN for 3 s, until the leader has noticed too.
  default-server observe layer4 error-limit 1 on-error mark-down rise 15
@SERVERS@
# The nodes' admin APIs. HAProxy sends its health checks through this local port, so that it can store their answers.
# If the port is taken, change it in all four places.
listen nodes
@MISSING_HOSTS@\
  bind 127.0.0.1:8079 thread 1
  mode http
  timeout server 3s
  # Use the server that an administrator has named if no node with a quorum has answered for 3 seconds.
  http-request set-var(proc.source) var(proc.manual) if { date,sub(proc.heard) ge 3 }
  # Answer the checks of the backend `source`. Every server but the source fails, which closes its sessions.
  http-request return status 503 if { path /keep } { req.hdr(name),strcmp(proc.source) -m bool }
  http-request return status 200 if { path /keep }
  # Answer the checks of the backend `read-replicas`. A server passes if it is in the list of replicas that take reads.
  # The list is copied into a header, because HAProxy compares a header's values one by one.
  http-request set-var(txn.name) req.hdr(name)
  http-request set-header readers %[var(proc.readers)] if { path /read }
  acl reader req.hdr(readers),strcmp(txn.name) eq 0
  http-request return status 503 if { path /read } { var(proc.readers) -m found } !reader
  http-request return status 200 if { path /read }
  # Ask every node, and remember the answer with the highest log index. A node without a quorum sends no index.
  http-request set-uri /route?servers=@LIST@
  acl knows res.hdr(kingbus-index) -m found
  acl newest res.hdr_val(kingbus-index),sub(proc.index) ge 0
  # A recovered cluster can have a shorter log, so a lower index counts after ten seconds without a higher one.
  acl newest date,sub(proc.heard) gt 10
  http-response set-var(proc.started,ifnotset) date(0,ms)
  http-response allow unless knows newest
  http-response set-var(proc.source) res.hdr(kingbus-source)
  http-response set-var(proc.index) res.hdr_val(kingbus-index)
  http-response set-var(proc.heard) date
  http-response unset-var(proc.manual)
  http-response unset-var(proc.tried)
  # Remember which replicas take reads. If the answer lacks a header, its variable keeps its value.
  http-response set-var(proc.fallback) res.hdr(kingbus-read-fallback)
  http-response set-var(proc.readers) res.fhdr(kingbus-readers)
  http-response set-var(txn.readers) res.hdr_val(kingbus-reader-count)
  http-response set-var(proc.checked) date if { nbsrv(read-replicas),sub(txn.readers) le 0 }
  # Pass each check on to the node that it names, even if that node is marked as DOWN.
  use-server %[req.hdr(name)] if TRUE
  force-persist if TRUE
  http-reuse always
  option httpchk
  http-check send meth GET ver HTTP/1.1 hdr host kingbus hdr name %[srv_name]
  default-server check addr 127.0.0.1 port 8079 inter 200ms rise 1
@NODES@"""
_FORMAT: Final = "# Kingbus file format 2. Keep this line, or Kingbus adds settings that you have removed.\n"
_DROP_ROOT: Final = """\
  # Give up root for the account `nobody`. Only root may do that, and only the environment shows who started HAProxy.
  # You can replace these four lines with `user haproxy` and `group haproxy`. After "Cannot set gid", remove them.
  .if streq("${USER-root}",root) && streq("${HOME-/root}",/root)
    uid 65534
    gid 65534
  .endif
"""
_MISSING_HOSTS: Final = """\
  # Start even if a host is missing from DNS. That host is not used until HAProxy is reloaded.
  default-server init-addr last,libc,none
"""
_NO_SNI: Final = """\
  # From 3.3 on, HAProxy would expect the name from the checks' Host header in the nodes' certificates.
  .if version_atleast(3.3)
    default-server no-sni-auto
  .endif
"""
_TLS: Final = f"""\
{_NO_SNI}  # kingbus.crt is a copy of cluster/certs/ca.crt.
  default-server ssl verify required ca-file /etc/haproxy/kingbus.crt
"""
_FULL_REPLICAS: Final = {
    "http-check send uri /read hdr name %[srv_name]": """\
  http-check send uri /read hdr name %[srv_name]
  # A server that is in proc.full keeps its sessions, but gets no new ones.
  http-check disable-on-404
""",
    "http-request return status 503 if { path /read } { var(proc.readers) -m found } !reader": """\
  http-request return status 503 if { path /read } { var(proc.readers) -m found } !reader
  http-request set-header full %[var(proc.full)] if { path /read }
  http-request return status 404 if { path /read } { req.hdr(full),strcmp(txn.name) eq 0 }
""",
    "http-response set-var(txn.readers) res.hdr_val(kingbus-reader-count)": """\
  http-response set-var(txn.readers) res.hdr_val(kingbus-reader-count)
  # The next two headers come only while some replica is full. `nbsrv` does not count such a server.
  http-response set-var(txn.readers) res.hdr_val(kingbus-open-count)
  http-response set-var(proc.full) res.fhdr(kingbus-full-readers)
  http-response unset-var(proc.full) if { var(txn.readers) -m found } !{ res.hdr(kingbus-full-readers) -m found }
""",
}
_CUT_OFF_SOURCE: Final = {
    "http-response set-var(proc.source) res.hdr(kingbus-source)": """\
  # An administrator may also name the source while the nodes have a quorum, but cannot find it at its address.
  acl by_hand res.hdr(kingbus-away),strcmp(proc.manual) eq 0
  http-response set-var(proc.source) var(proc.manual) if by_hand
  http-response set-var(proc.source) res.hdr(kingbus-source) unless by_hand
""",
    "http-response unset-var(proc.manual)": "  http-response unset-var(proc.manual) unless by_hand\n",
}
_AMENDMENTS: Final = {"var(proc.full)": _FULL_REPLICAS, "kingbus-away": _CUT_OFF_SOURCE}
"""Replacements for lines of `_TEMPLATE`, kept apart so that the files of earlier releases get them too. Each key is a
text that shows that a file has that amendment.
"""
_NEEDS_ROOT: Final = frozenset(("usesrc", "namespace", "external-check"))
_HOST: Final = re.compile(r"[\w.:-]+", re.ASCII)
"""The characters that HAProxy allows in a server's name."""
_LIST: Final = re.compile(r"(?<=/route\?servers=)[\w.:,-]*")
_SECTION: Final = re.compile(r"\s*(?:(?:listen|backend)\s+([\w.:-]+)|(global|frontend|defaults|peers|ring|userlist)\b)")


def configuration(servers: Sequence[Address], nodes: Sequence[Address], *, tls: bool) -> str:
    """Return the configuration for these database servers, and the admin APIs of these nodes."""
    return (
        _amended(_TEMPLATE)
        .replace("@FORMAT@", _FORMAT)
        .replace("@DROP_ROOT@", _DROP_ROOT)
        .replace("@MISSING_HOSTS@", _MISSING_HOSTS)
        .replace("@SERVERS@", "".join(map(_line, servers)))
        .replace("@LIST@", ",".join(map(_name, servers)))
        .replace("@NODES@", (_TLS if tls else "") + "".join(map(_line, nodes)))
    )


def write_configuration(files: ClusterFiles) -> str | None:
    """Create or update the file of a cluster with failover. Raises OSError.

    Return a note if that changed the file, or if an address cannot be written in it.
    """
    source = files.config.source
    # A directory has no hosts before ``kingbus setup``, or if it is for Kubernetes.
    if not files.hosts or source.failover.mode == "off":
        return None
    admins = {host: files.config_of(host).admin for host in files.hosts}
    nodes = [Address(host, admin.listen.port) for host, admin in admins.items()]
    path = files.directory / HAPROXY
    invalid = [address for address in (*source.servers, *nodes) if not _HOST.fullmatch(address.host)]
    note = _write(
        path,
        [server for server in source.servers if server not in invalid],
        [node for node in nodes if node not in invalid],
        tls=any(admin.tls.cert for admin in admins.values()),
    )
    if not invalid:
        return note
    warning = (
        f"Warning: {path} leaves out {', '.join(map(str, invalid))}, so HAProxy cannot route there. Use a host name "
        "that has only ASCII letters, digits, dots, hyphens and underscores, or an IP address."
    )
    return f"{note} {warning}" if note else warning


def _write(path: Path, servers: Sequence[Address], nodes: Sequence[Address], *, tls: bool) -> str | None:
    """Create or update the file, and return a note if that changed it."""
    text = configuration(servers, nodes, tls=tls)
    note = f"{path} lets HAProxy route applications to the source."
    if exists(path):
        if updated := update(path.read_bytes().decode(errors="surrogateescape"), servers, nodes):
            text = updated
            note = f"{path} has changed. If you use HAProxy, install that file and reload it."
        else:  # a person has removed or renamed a list of servers, so write a fresh file beside theirs
            note = f"{path} is left as it is, because Kingbus cannot find its lists there. Compare it with {path}.new."
            path = path.with_name(f"{HAPROXY}.new")
    content = text.encode(errors="surrogateescape")
    if exists(path) and path.read_bytes() == content:
        return None
    write_private(path.resolve(), content, 0o644)
    return note


def update(text: str, servers: Sequence[Address], nodes: Sequence[Address]) -> str | None:
    """Return an edited configuration, repaired and with these servers and nodes, or None if it lacks a list."""
    lines = (text if text.endswith("\n") else text + "\n").splitlines(keepends=True)
    sections = {"source": servers, "nodes": nodes}
    # An older file does not get the port for reads, which may be in use on the hosts that run it.
    if "proc.readers" in text and _section(lines, "read-replicas"):
        sections["read-replicas"] = servers
    for section, addresses in sections.items():
        if not (found := _server_lines(lines, section)):
            return None
        wanted = {_name(address): _line(address) for address in addresses}
        for number, name in found.items():
            if wanted.pop(name, None) is None:
                lines[number] = ""  # that server has left the cluster
        end = max(found) + 1  # the new servers follow the last listed one
        lines[end:end] = wanted.values()
    _repair(lines)
    names = ",".join(_server_lines(lines, "source").values())
    updated, count = _LIST.subn(names, _amended("".join(lines)))
    return updated if count else None


def _amended(text: str) -> str:
    """Apply the `_AMENDMENTS` that a file lacks. Skip one if a person has edited a line that it replaces, because its
    rules work only together.
    """
    for sign, replacements in _AMENDMENTS.items():
        lines = text.splitlines(keepends=True)
        if sign not in text and replacements.keys() <= {line.strip() for line in lines}:
            text = "".join(replacements.get(line.strip(), line) for line in lines)
    return text


def _repair(lines: list[str]) -> None:
    """Add the settings that the files of release 0.3.0 lack, except where a person has made another choice."""

    def words(section: str) -> set[str]:
        return _words(lines[number] for number in _section(lines, section))

    def add(section: str, text: str) -> None:
        for header in _section(lines, section)[:1]:  # at the top, so that the section's own settings override it
            lines[header + 1 : header + 1] = text.splitlines(keepends=True)

    options = words("defaults") | words("nodes")
    if "ssl" in options and not options & {"sni-auto", "no-sni-auto"}:
        add("nodes", _NO_SNI)
    # A file with this line has had the other settings. If it lacks one, a person has removed that.
    if any(line.startswith("# Kingbus file format") for line in lines):
        return
    for section in ("source", "nodes"):
        if "init-addr" not in words("defaults") | words(section):
            add(section, _MISSING_HOSTS)
    keywords = {word for number in _section(lines, "global") for word in lines[number].split()[:1]}
    # Give up root unless the file chooses an account itself, or has an option that may need root.
    if not (keywords & {"user", "uid", "group", "gid"} or _words(lines) & _NEEDS_ROOT):
        add("global", _DROP_ROOT)
    lines.insert(0, _FORMAT)


def _words(lines: Iterable[str]) -> set[str]:
    return {word for line in lines for word in line.partition("#")[0].split()}


def _section(lines: Sequence[str], name: str) -> list[int]:
    """Return the line numbers of the backend with this name, or of all sections of this kind, with their headers."""
    found = []
    is_inside = False
    for number, line in enumerate(lines):
        if header := _SECTION.match(line):
            is_inside = name in header.groups()
        if is_inside:
            found.append(number)
    return found


def _server_lines(lines: Sequence[str], section: str) -> dict[int, str]:
    """Return the names of a section's servers by line number.

    Kingbus names a server HOST:PORT. One with any other name is a person's, and is left out.
    """
    return {
        number: server[1]
        for number in _section(lines, section)
        if (server := re.match(r"\s*server\s+([\w.:-]+:\d+)\s", lines[number]))
    }


def _name(address: Address) -> str:
    return f"{address.host}:{address.port}"  # HAProxy allows no brackets in a name


def _line(address: Address) -> str:
    return f"  server {_name(address)} {address}\n"
