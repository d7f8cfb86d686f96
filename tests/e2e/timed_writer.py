"""Runs `pod_writer`, and shows where the time goes between a fault and the next commit."""

import json
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from e2e import pod_writer
from e2e.shop import Shop


class Writer:
    """The output of `pod_writer`, which writes through the source's Service."""

    def __init__(self, output: Path) -> None:
        self._output = output

    def _values(self, key: str) -> list:
        lines = self._output.read_text().split("\n")[:-1]
        return [entry[key] for entry in map(json.loads, lines) if key in entry]

    def resumed_after(self, moment: float) -> float | None:
        return next((at for at in self._values("resumed_at") if at > moment), None)

    def confirmed(self) -> dict[int, int]:
        (confirmed,) = self._values("confirmed")
        return dict(confirmed)


@contextmanager
def writing(shop: Shop, pod: str, host: str) -> Iterator[Writer]:
    """Run the writer in a Kingbus `pod`, whose image has all that it needs. It connects to `host`."""
    stage, output = shop.stage, shop.directory / "writer.json"
    program = ["python", "-c", Path(pod_writer.__file__).read_text(), host, "ledger"]
    command = ["kubectl", "-n", stage.namespace, "exec", "-i", pod, "-c", "kingbus", "--", *program]
    with output.open("w") as file, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file):
        writer = Writer(output)
        stage.wait(lambda: writer.resumed_after(0), "the first commit")
        yield writer


def describe_timeline(logs: Iterable[str], fault: str, failed_at: float, resumed_at: float) -> str:
    """Return the nodes' log lines between a fault and the next commit, each with the seconds since then."""
    lines = [f"{0:6.2f} s  {fault}"]
    entries = [json.loads(line) for log in logs for line in log.splitlines() if line.startswith("{")]
    for entry in sorted(entries, key=lambda entry: entry["time"]):
        logged_at = datetime.fromisoformat(entry["time"]).timestamp()
        if failed_at <= logged_at <= resumed_at:
            route = f": {entry['service']} {entry['addresses']}" if "addresses" in entry else ""
            lines.append(f"{logged_at - failed_at:6.2f} s  {entry['message']}{route}")
    lines.append(f"{resumed_at - failed_at:6.2f} s  the first commit through the Service")
    return "\n".join(lines)
