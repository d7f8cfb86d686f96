"""A real S3 server: SeaweedFS from conda-forge."""

import contextlib
import json
import os
import socket
import subprocess
import urllib.error
import urllib.request
import weakref
from pathlib import Path

from kingbus_node.archive.bucket import Bucket
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from support.tools import from_conda

_KEY, _SECRET = "kingbus", "only-for-tests"


def program() -> Path:
    """Return the path of the server, fetching it on first use."""
    return from_conda("seaweedfs", "4.09") / "weed"


def _two_ports() -> ReservedPort:
    """Reserve a port and the one 10,000 above it, which SeaweedFS uses for gRPC."""
    while True:
        port = ReservedPort()
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port.number + 10_000))
            if port.number < 22_000:  # keeps the gRPC port below the ephemeral range too
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # see `ReservedPort`
                weakref.finalize(port, os.close, probe.detach())
                return port


class ObjectStore:
    """An S3 server that creates each bucket on the first write."""

    def __init__(self, directory: Path, volume_megabytes: int = 64) -> None:
        """The server holds up to 20 volumes of `volume_megabytes`."""
        self._directory = directory
        self._volume_size = f"-master.volumeSizeLimitMB={volume_megabytes}"
        self._ports = {name: _two_ports() for name in ("s3", "master", "volume", "filer")}
        self.port = self._ports["s3"].number
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> ObjectStore:
        """Start the server, or start it again with its data."""
        self._directory.mkdir(parents=True, exist_ok=True)
        identity = {
            "name": "kingbus",
            "credentials": [{"accessKey": _KEY, "secretKey": _SECRET}],
            "actions": ["Admin", "Read", "Write", "List"],
        }
        (self._directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        ports = [f"-{name}.port={port.number}" for name, port in self._ports.items()]
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [program(), "-logtostderr", "server", f"-dir={self._directory}", "-ip=127.0.0.1", "-s3",
                 "-s3.config=s3.json", self._volume_size, "-volume.max=20", "-master.telemetry=false",
                 "-master.peers=none",  # or it waits 20 s for an election
                 "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", "-s3.port.iceberg=0", *ports],
                cwd=self._directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
        wait_until(
            self._responds, 60, "the object store to answer", found=lambda: (self._directory / "log").read_text()[-999:]
        )
        return self

    def with_bucket(self) -> ObjectStore:
        """Create the bucket of `settings`, for a cluster that lists it before it writes."""
        Bucket(ArchiveSettings.model_validate(self.settings())).probe()
        return self

    def _responds(self) -> bool:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{self.port}/", timeout=2).close()
        except urllib.error.HTTPError:
            return True
        except OSError:
            return False
        return True

    def stop(self) -> None:
        """Kill the server. Its data stays."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def settings(self, port: int = 0, **more: object) -> dict[str, object]:
        """Return a node's `archive` section for this server, or for a proxy on `port`."""
        credentials = self._directory / "credentials"
        credentials.write_text(f"[default]\naws_access_key_id = {_KEY}\naws_secret_access_key = {_SECRET}\n")
        return {
            "url": "s3://binlogs/orders",
            "endpoint": f"http://127.0.0.1:{port or self.port}",
            "credentials_file": str(credentials),
            "interval": "200ms",
            **more,
        }
