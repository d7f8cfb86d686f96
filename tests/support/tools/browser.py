"""Headless Chromium from Debian's packages, controlled through the DevTools protocol on two pipes. Needs root.

It runs in a chroot in the cache, so nothing is installed and it does not depend on this machine's libraries.
"""

import base64
import json
import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from io import BufferedReader
from pathlib import Path

from kingbus_node.demo.waiting import wait_until
from support.tools import unpacked

_PROGRAM = "/usr/lib/chromium/chromium-headless-shell"
_START = """
mount --rbind /proc "$0/proc" && mount --rbind /dev "$0/dev" && mount -t tmpfs tmpfs "$0/tmp" && exec chroot "$0" "$@"
"""


class Page:
    """One tab."""

    def __init__(self, to: int, responses: BufferedReader) -> None:
        self._to, self._from = to, responses
        self._session: str | None = None
        self._number = 0
        self._rest = b""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self._session = str(self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"])

    def call(self, method: str, **parameters: object) -> Mapping[str, object]:
        """Send a DevTools command and return its result. Raises AssertionError if it fails."""
        self._number += 1
        command: dict[str, object] = {"id": self._number, "method": method, "params": parameters}
        if self._session is not None:
            command["sessionId"] = self._session
        os.write(self._to, json.dumps(command).encode() + b"\0")
        while (message := self._next()).get("id") != self._number:
            pass  # events
        assert "error" not in message, message
        result = message["result"]
        assert isinstance(result, dict)
        return result

    def _next(self) -> Mapping[str, object]:
        while b"\0" not in self._rest:
            more = self._from.read1(1 << 20)
            assert more, "the browser has ended"
            self._rest += more
        message, _, self._rest = self._rest.partition(b"\0")
        parsed = json.loads(message)
        assert isinstance(parsed, dict)
        return parsed

    def open(self, url: str) -> None:
        self.call("Page.navigate", url=url)

    def evaluate(self, expression: str) -> object:
        """Return the value of a JavaScript expression."""
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"]
        assert isinstance(result, dict)
        return result.get("value")

    def text(self) -> str:
        """Return the visible text of the page."""
        return str(self.evaluate("document.body ? document.body.innerText : ''"))

    def wait_for(self, text: str, timeout: float = 60) -> None:
        wait_until(lambda: text in self.text(), timeout, f"the page to say {text!r}", found=self.text)

    def screen(self, width: int, height: int, *, dark: bool = False) -> None:
        """Set the viewport size and the preferred colour scheme."""
        self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.call("Emulation.setEmulatedMedia", features=[scheme])

    def screenshot(self) -> bytes:
        """Return a WebP screenshot of the whole page."""
        taken = self.call("Page.captureScreenshot", format="webp", quality=80, captureBeyondViewport=True)
        return base64.b64decode(str(taken["data"]))


def ensure() -> Path:
    """Return the root of the unpacked packages, fetching them on first use."""
    return unpacked("chromium", ("chromium-headless-shell",), ("fonts-dejavu-core",))


@contextmanager
def browser(log: Path) -> Iterator[Page]:
    """Run a browser inside the context, and yield its only tab."""
    root = ensure()
    for directory in ("proc", "dev", "tmp"):
        (root / directory).mkdir(exist_ok=True)
    (commands, to), (responses, back) = os.pipe(), os.pipe()
    script = f"exec 3<&{commands} 4>&{back}; {_START}"
    options = ("--no-sandbox", "--disable-gpu", "--remote-debugging-pipe", "--user-data-dir=/tmp/user")
    with log.open("wb") as output:
        process = subprocess.Popen(
            ["unshare", "--mount", "--pid", "--fork", "--kill-child", "bash", "-c", script, root, _PROGRAM, *options],
            stdin=subprocess.DEVNULL, stdout=output, stderr=output, pass_fds=(commands, back), env={"LANG": "C.UTF-8"},
        )  # fmt: skip
    os.close(commands)
    os.close(back)
    try:
        with os.fdopen(responses, "rb") as reader:
            yield Page(to, reader)
    finally:
        process.kill()
        process.wait()
        os.close(to)
