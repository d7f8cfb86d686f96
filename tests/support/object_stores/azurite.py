"""Azurite, Microsoft's emulator of Azure Storage: its npm package, on conda-forge's Node.js."""

import base64
import hashlib
import hmac
import os
import shutil
import subprocess
import urllib.request
from pathlib import Path
from urllib.parse import urlencode

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.releases import locked
from kingbus_node.demo.waiting import wait_until
from support.tools import ToolMissing, cache_directory, from_conda

VERSION = "3.37.0"
ACCOUNT, KEY = "kingbus", base64.b64encode(b"only for tests").decode()
CONTAINER = "binlogs"
_API_VERSION = "2023-11-03"


def command() -> list[Path]:
    """Return the command that starts the blob service, fetching it on first use. Raises ToolMissing."""
    node = from_conda("nodejs", "22.22.3") / "node"
    root = cache_directory() / f"azurite-{VERSION}"
    with locked(root.with_name(root.name + ".lock")):
        if not root.is_dir():
            new = root.with_name(root.name + ".new")
            shutil.rmtree(new, ignore_errors=True)
            npm = [node, node.with_name("npm"), "install", "--ignore-scripts", "--no-audit", "--no-fund"]
            npm += ["--no-update-notifier", "--prefix", new, f"azurite@{VERSION}"]
            done = subprocess.run(npm, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise ToolMissing(f"could not fetch Azurite {VERSION} with npm: {done.stderr.strip()[-1000:]}")
            new.rename(root)
    return [node, root / "node_modules/azurite/dist/src/blob/main.js"]


def signature(permissions: str = "rwdlc") -> str:
    """Return a shared access signature of the account, for its blob service."""
    fields = {"sp": permissions, "ss": "b", "srt": "sco", "se": "2099-01-01T00:00:00Z", "sv": _API_VERSION}
    signed = "\n".join([ACCOUNT, permissions, "b", "sco", "", fields["se"], "", "", _API_VERSION, "", ""])
    digest = hmac.digest(base64.b64decode(KEY), signed.encode(), hashlib.sha256)
    return urlencode({**fields, "sig": base64.b64encode(digest)})


class Azurite:
    """A blob service on loopback, with one account and one container."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._port = ReservedPort()
        self.endpoint = f"http://127.0.0.1:{self._port.number}/{ACCOUNT}"

    def start(self) -> Azurite:
        log = self._directory / "log"
        options = ["--blobHost=127.0.0.1", f"--blobPort={self._port.number}", "--disableTelemetry", "--silent"]
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                [*command(), *options, "--inMemoryPersistence"],
                env={**os.environ, "AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"},
                cwd=self._directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            )  # fmt: skip
        try:
            wait_until(lambda: "successfully listens" in log.read_text(), 120, "Azurite to start", found=log.read_text)
            self._put(f"{CONTAINER}?restype=container")
        except BaseException:
            self.stop()
            raise
        return self

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()

    def set_tier(self, blob: str, tier: str) -> None:
        """Move a blob to the tier Hot, Cool or Archive."""
        self._put(f"{CONTAINER}/{blob}?comp=tier", {"x-ms-access-tier": tier})

    def _put(self, target: str, headers: dict[str, str] | None = None) -> None:
        url = f"{self.endpoint}/{target}&{signature()}"
        urllib.request.urlopen(urllib.request.Request(url, b"", headers or {}, method="PUT"), timeout=60).close()

    def settings(self, credentials: str = f"AccountName={ACCOUNT};AccountKey={KEY}", **more: object) -> dict:
        """Return a node's `archive` section, with a file that holds this connection string."""
        file = self._directory / hashlib.sha256(credentials.encode()).hexdigest()
        file.write_text(f"{credentials}\n")
        where = {"url": f"az://{CONTAINER}/orders", "endpoint": self.endpoint, "credentials_file": str(file)}
        return {**where, "interval": "200ms", **more}
