"""Runs the user's kubectl, for the plugin and for the jobs that change a BinlogCluster. It needs no ``node`` extra."""

import json
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.util.problems import AnyCause, Text


class KubectlError(OperationError):
    """A failure of kubectl."""

    def __init__(self, summary: Text, *, cause: AnyCause = "", advice: Text = "") -> None:
        super().__init__(summary, Reason.PROGRAM, cause=cause, advice=advice)


@dataclass(frozen=True, slots=True)
class Kubectl:
    """The user's kubectl. Methods raise KubectlError."""

    program: Sequence[str]  # with the options that choose the context and the namespace

    def command(self, *arguments: str) -> list[str]:
        """Return a command line, for a process that streams its output or shares the user's terminal."""
        return [*self.program, *arguments]

    def run(self, *arguments: str, body: object = None) -> str:
        """Return the output. `body` goes to the standard input as JSON, so that no process list shows it."""
        text = "" if body is None else json.dumps(body)
        done = subprocess.run(self.command(*arguments), input=text, capture_output=True, text=True, check=False)
        if done.returncode:
            raise KubectlError(f"kubectl {' '.join(arguments[:3])}", cause=done.stderr.strip())
        return done.stdout

    def try_run(self, *arguments: str) -> str | None:
        """Return the output, or None if kubectl fails."""
        try:
            return self.run(*arguments)
        except KubectlError:
            return None

    def document(self, *arguments: str, body: object = None) -> dict[str, Any]:
        """Return the object that kubectl prints, or {} if it prints none."""
        return dict(json.loads(self.run(*arguments, "-o", "json", body=body) or "{}"))

    def get(self, *arguments: str) -> dict[str, Any]:
        return self.document("get", *arguments)
