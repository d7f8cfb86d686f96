"""MinIO from conda-forge: one drive, on loopback, with TLS from a private CA."""

import datetime
import ipaddress
import ssl
import subprocess
import urllib.request

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from support.tools import from_conda

KEY, SECRET = "kingbus", "only-for-tests"
BUCKET = "binlogs"


def program():
    """Return the path of the server, fetching it on first use."""
    return from_conda("minio-server", "2025.01.20.14.49.07") / "minio"


def make_certificates(directory):
    """Create a CA and a certificate for 127.0.0.1 under the names that MinIO expects. Return the CA's path."""
    ca_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)

    def issue(subject, public_key, extension):
        names = (x509.Name.from_rfc4514_string(f"CN={name}") for name in ("private-ca", subject))
        builder = x509.CertificateBuilder(*names, public_key, x509.random_serial_number(), now - day, now + day)
        return builder.add_extension(extension, critical=False).sign(ca_key, hashes.SHA256()).public_bytes(Encoding.PEM)

    host = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    directory.mkdir()
    (directory / "ca.pem").write_bytes(issue("private-ca", ca_key.public_key(), x509.BasicConstraints(True, None)))
    (directory / "public.crt").write_bytes(issue("minio", key.public_key(), host))
    (directory / "private.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return directory / "ca.pem"


class Minio:
    """A server with the one bucket `binlogs`. With a `region` it refuses requests that are signed for another."""

    def __init__(self, directory, region=""):
        self._directory = directory
        self._region = region
        self._port = ReservedPort()
        self._process = None
        self.port = self._port.number
        self.endpoint = f"https://127.0.0.1:{self.port}"
        (directory / "data" / BUCKET).mkdir(parents=True)
        self.ca = make_certificates(directory / "tls")
        self.credentials = directory / "credentials"
        self.credentials.write_text(f"[default]\naws_access_key_id = {KEY}\naws_secret_access_key = {SECRET}\n")

    def start(self):
        """Start the server, or start it again with its data."""
        environment = {
            "HOME": str(self._directory),
            "MINIO_ROOT_USER": KEY,
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_SITE_REGION": self._region,
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
            "MINIO_CI_CD": "on",  # accepts a data directory on the root file system
        }
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [program(), "server", "--address", f"127.0.0.1:{self.port}", "--certs-dir", "tls", "data"],
                cwd=self._directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
        try:
            wait_until(
                self._is_ready, 90, "MinIO to answer", found=lambda: (self._directory / "log").read_text()[-999:]
            )
        except BaseException:
            self.stop()
            raise
        return self

    def _is_ready(self):
        assert self._process.poll() is None, (self._directory / "log").read_text()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.ca)
        try:
            urllib.request.urlopen(f"{self.endpoint}/minio/health/cluster", timeout=2, context=context).close()
        except OSError:
            return False
        return True

    def stop(self):
        """Kill the server. Its data stays."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def settings(self, **more):
        """Return a node's `archive` section for this server."""
        return {
            "url": f"s3://{BUCKET}/orders",
            "endpoint": self.endpoint,
            "tls": {"ca": str(self.ca)},
            "credentials_file": str(self.credentials),
            "interval": "200ms",
            **({"region": self._region} if self._region else {}),
            **more,
        }
