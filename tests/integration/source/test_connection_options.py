"""Options of the source connection: compression, TLS and authentication."""

import random
from contextlib import closing
from pathlib import Path

import pytest
from support.clusters.certificates import Authority
from support.manual.compatibility import OTHER_MYSQL, Reads
from support.nodes.ingest import SEMI_SYNC, Ingest
from support.testbeds.fixtures import Pool
from support.workloads.workload import PACKET_LIMIT, Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options
from kingbus_node.source.status import SourceState

RELEASES = ("mysql-8.4", "mariadb-10.11", "mariadb-11.8")
BEST = ["zstd", "zlib", "uncompressed"]


def flavor_of(release: str) -> Flavor:
    return Flavor.MYSQL if release.startswith("mysql") else Flavor.MARIADB


@pytest.mark.parametrize(
    ("release", "algorithm", "tls"),
    [
        ("mysql-8.4", "zstd", "required"),
        ("mysql-8.4", "zlib", "disabled"),
        ("mariadb-10.11", "zlib", "required"),
        ("mariadb-11.8", "zlib", "disabled"),
    ],
)
@pytest.mark.long(but="mysql-8.4-zstd-required")
def test_compressed_stream_is_stored_unchanged(
    release: str, algorithm: str, tls: str, pool: Pool, tmp_path: Path, reads: Reads
) -> None:
    """Asynchronous first and then semi-sync, whose acknowledgements are compressed as well."""
    source = pool.server(release, {**SEMI_SYNC[flavor_of(release)], **certificate(tmp_path, ["127.0.0.1"])})
    work = Workload(source).create()
    work.everything()
    work.event_sizes((PACKET_LIMIT - 1, PACKET_LIMIT))
    ingest = Ingest(tmp_path / "ingest", source)
    for semi_sync in (False, True):
        with ingest.running(compression=[algorithm], tls={"mode": tls}, semi_sync=semi_sync) as running:
            running.wait_for(SourceState.CONNECTED)
            work.blobs((PACKET_LIMIT,))
            work.small()
            running.wait_all()
            running.assert_holds_the_source_files()
            status = running.status()
            assert (status.compression, status.tls is not None) == (algorithm, tls == "required")
            assert (status.acks > 0, status.reconnects) == (semi_sync, 0)
    reads(source, f"compression: {algorithm}{' within TLS' if tls == 'required' else ''}, then with semi-sync")


@pytest.mark.parametrize("algorithm", ["zstd", "zlib"])
@pytest.mark.long(but="zstd")
def test_a_compressed_stream_cut_anywhere_leaves_no_gap(algorithm: str, pool: Pool, tmp_path: Path) -> None:
    source = pool.server("mysql-8.4")
    work = Workload(source).create()
    work.everything()
    proxy = pool.proxy(source.port)
    ingest = Ingest(tmp_path / "ingest", source, port=proxy.port, entry_bytes=5_000)
    rng = random.Random(4)
    proxy.cut_after([rng.randrange(3_000, 60_000) for _ in range(30)])
    with ingest.running(compression=[algorithm], tls={"mode": "disabled"}) as running:
        running.wait_all()
        work.everything()
        running.wait_all()
        running.assert_holds_the_source_files()
        assert running.status().reconnects >= 5


def test_first_offered_compression_is_used_with_mysql(pool: Pool, tmp_path: Path, reads: Reads) -> None:
    source = pool.server("mysql-8.4")
    work = Workload(source).create()
    ingest = Ingest(tmp_path / "ingest", source)
    for offered, allowed, used in (
        ("zlib,zstd,uncompressed", BEST, "zstd"),
        ("zlib,zstd,uncompressed", ["zlib", "zstd"], "zlib"),
        ("zlib,zstd,uncompressed", ["uncompressed"], None),
        ("zlib,uncompressed", BEST, "zlib"),
        ("uncompressed", BEST, None),
    ):
        source.sql(f"SET GLOBAL protocol_compression_algorithms = '{offered}'")
        work.small(5)
        with ingest.running(compression=allowed) as running:
            running.wait_all()
            assert running.status().compression == used
            running.assert_holds_the_source_files()
    refused = "source.compression allows zstd, zlib, but the source offers uncompressed only"
    with ingest.running(compression=["zstd", "zlib"]) as running:
        assert refused in (running.wait_for(SourceState.REFUSED).error or "")
    source.sql("SET GLOBAL protocol_compression_algorithms = 'zstd'")  # uncompressed logins are refused from now on
    with ingest.running(compression=["uncompressed"]) as running:
        assert "Set source.compression to one of the server's protocol_" in (
            running.wait_for(SourceState.REFUSED).error or ""
        )
    reads(source, "compression: the first of a list that is offered")


@pytest.mark.parametrize("release", RELEASES[1:])
def test_first_offered_compression_is_used_with_mariadb(release: str, pool: Pool, tmp_path: Path, reads: Reads) -> None:
    source = pool.server(release)
    Workload(source).create().small(5)
    ingest = Ingest(tmp_path / "ingest", source)
    with ingest.running(compression=BEST) as running:
        running.wait_all()
        assert running.status().compression == "zlib"
        running.assert_holds_the_source_files()
    refused = "source.compression allows zstd, but the source offers zlib and uncompressed only"
    with ingest.running(compression=["zstd"]) as running:
        assert refused in (running.wait_for(SourceState.REFUSED).error or "")
    reads(source, "compression: the first of a list that is offered")


def certificate(directory: Path, hosts: list[str]) -> Options:
    """Return server options for a certificate for `hosts`, issued by a CA in `directory`."""
    files = Authority(directory / "tls").issue("server", hosts)
    for path in (files.ca, files.cert, files.key):
        path.chmod(0o644)  # a server that is started by root runs as another user
    return {"ssl-ca": str(files.ca), "ssl-cert": str(files.cert), "ssl-key": str(files.key)}


def without_tls(release: str) -> Options:
    """Return server options that disable TLS."""
    return {"tls-version": ""} if release.startswith("mysql") else {"skip-ssl": None}


def outcome(ingest: Ingest, mode: str, **files: Path) -> str:
    """Connect with these settings, and return the TLS version, "in clear", or the reason for the refusal."""
    with ingest.running(tls={"mode": mode, **files}) as running:
        state = (SourceState.CONNECTED, SourceState.REFUSED)
        running.wait_for(*state)
        status = running.status()
        if status.state is SourceState.REFUSED:
            return status.error or ""
        running.wait_all()
        running.assert_holds_the_source_files()
        return status.tls or "in clear"


@pytest.mark.parametrize("release", [*RELEASES, *OTHER_MYSQL])
def test_each_tls_mode_verifies_as_mysql_does(release: str, pool: Pool, tmp_path: Path, reads: Reads) -> None:
    """The modes match MySQL's --ssl-mode. One source has a certificate for its address, and one for another name."""
    right, other = certificate(tmp_path / "right", ["127.0.0.1"]), certificate(tmp_path / "other", ["db.example"])
    ca, other_ca = Path(str(right["ssl-ca"])), Authority(tmp_path / "stranger").ca
    ingest = ingest_of(pool, tmp_path, release, right)
    assert outcome(ingest, "disabled") == "in clear"
    for mode in ("preferred", "required", "verify-ca", "verify-identity"):
        assert outcome(ingest, mode, ca=ca).startswith("TLSv1")
    for mode in ("preferred", "required"):  # these modes do not verify the certificate
        assert outcome(ingest, mode, ca=other_ca).startswith("TLSv1")
    for mode in ("verify-ca", "verify-identity"):
        assert "certificate verification failed" in (refusal := outcome(ingest, mode, ca=other_ca))
        assert "check source.tls.ca" in refusal

    ca = Path(str(other["ssl-ca"]))
    ingest = ingest_of(pool, tmp_path / "other", release, other)
    for mode in ("required", "verify-ca"):  # the first login fills the server's authentication cache
        assert outcome(ingest, mode, ca=ca).startswith("TLSv1")
    assert "use the certificate's host name in source.endpoints" in outcome(ingest, "verify-identity", ca=ca)
    for mode in ("disabled", "preferred", "required", "verify-ca", "verify-identity"):
        reads(ingest.source, f"TLS: {mode}")


@pytest.mark.parametrize("release", [*RELEASES, *OTHER_MYSQL])
def test_source_without_tls_is_refused_by_modes_that_need_it(
    release: str, pool: Pool, tmp_path: Path, reads: Reads
) -> None:
    ca = Authority(tmp_path / "ca").ca
    ingest = ingest_of(pool, tmp_path, release, without_tls(release))
    for mode in ("disabled", "preferred"):
        assert outcome(ingest, mode) == "in clear"
    for mode in ("required", "verify-ca", "verify-identity"):
        assert f"source.tls.mode is {mode}, but 127.0.0.1 offers no TLS" in outcome(ingest, mode, ca=ca)
    reads(ingest.source, "TLS: not offered (plain text or refused, by mode)")


@pytest.mark.parametrize("release", [*RELEASES, *OTHER_MYSQL])
def test_require_x509_account_logs_in_with_client_certificate(
    release: str, pool: Pool, tmp_path: Path, reads: Reads
) -> None:
    options = certificate(tmp_path, ["127.0.0.1"])
    ingest = ingest_of(pool, tmp_path, release, options)
    ingest.source.sql("ALTER USER repl@'%' REQUIRE X509")
    ca, cert, key = (Path(str(options[f"ssl-{name}"])) for name in ("ca", "cert", "key"))
    assert "Access denied" in outcome(ingest, "required")
    assert outcome(ingest, "verify-identity", ca=ca, cert=cert, key=key).startswith("TLSv1")
    reads(ingest.source, "TLS: REQUIRE X509")


def ingest_of(pool: Pool, directory: Path, release: str, options: Options) -> Ingest:
    directory.mkdir(exist_ok=True)
    source = pool.server(release, options)
    Workload(source).create().small(5)
    return Ingest(directory / "ingest", source)


@pytest.mark.parametrize("demand", ["", "ALTER USER repl@'%' REQUIRE SSL", "SET GLOBAL require_secure_transport = ON"])
def test_full_authentication_sends_password_only_to_trusted_source(demand: str, pool: Pool, tmp_path: Path) -> None:
    """After each start, MySQL's authentication cache is empty, so it asks for the password: in clear text over TLS."""
    source = pool.server("mysql-8.4")
    Workload(source).create().small(5)
    ingest = Ingest(tmp_path / "ingest", source)
    unknown = {"public_key_file": None}
    ways: list[tuple[str, dict[str, object]]] = [
        ("preferred", {}),
        ("required", {}),
        ("verify-ca", {"get_public_key": True}),
        ("preferred", {**unknown, "get_public_key": True}),
    ]
    if not demand:
        ways += [("disabled", {}), ("disabled", {**unknown, "get_public_key": True})]
    with closing(source.connect()) as connection, connection.cursor() as administrator:
        if demand:
            administrator.execute(demand)
        for mode, settings in ways:
            administrator.execute("FLUSH PRIVILEGES")  # this also empties the authentication cache
            with ingest.running(tls={"mode": "verify-ca", "ca": source.data / "ca.pem"}) as running:
                error = running.wait_for(SourceState.REFUSED).error or ""
                assert (
                    "asks for the password over TLS" in error
                )  # the cache stays empty, because no login has succeeded
            with ingest.running(**unknown) as running:
                assert "asks for the password itself" in (running.wait_for(SourceState.REFUSED).error or "")
            with ingest.running(tls={"mode": mode, "ca": source.data / "ca.pem"}, **settings) as running:
                running.wait_for(SourceState.CONNECTED)
                assert (running.status().tls is None) == (mode == "disabled")
                assert not running.status().warnings
        with ingest.running(**unknown) as running:  # the account is cached now
            running.wait_for(SourceState.CONNECTED)
            assert "After its next restart the login will fail" in running.status().warnings[0]


def test_wrong_password_is_reported_as_access_denied(pool: Pool, tmp_path: Path) -> None:
    source = pool.server("mysql-8.4")
    ingest = Ingest(tmp_path / "ingest", source)
    (ingest.directory / "password").write_text("wrong")
    with ingest.running() as running:
        assert "Access denied for user 'repl'" in (running.wait_for(SourceState.REFUSED).error or "")
