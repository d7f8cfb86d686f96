"""Runs a program, or the Kingbus CLI, to its end and captures its output."""

import os
import shlex
import subprocess

from support.forking.client import KINGBUS, through_launcher


def run(*command, check=True, stdin=None, text=True, timeout=240, cwd=None, env=None) -> subprocess.CompletedProcess:
    """Run `command`. With `check`, any exit code but 0 raises an AssertionError that includes the output.

    `stdin` and the output are bytes if `text` is false. A `timeout` of None waits for ever.
    """
    done = subprocess.run(
        through_launcher(command, os.environ if env is None else env),
        input=stdin or ("" if text else b""),
        capture_output=True,
        text=text,
        errors="replace" if text else None,
        timeout=timeout,
        cwd=cwd,
        env=env,
        check=False,
    )
    if check and done.returncode != 0:
        output = done.stdout + done.stderr if text else done.stderr.decode(errors="replace")
        raise AssertionError(f"{shlex.join(map(str, command))} exited with {done.returncode}:\n{output}")
    return done


def kingbus(node, *arguments, **options) -> subprocess.CompletedProcess:
    """Run the CLI against the admin API of `node`. `options` are those of `run`."""
    return run(*KINGBUS, *arguments, "--admin", f"http://127.0.0.1:{node.admin_port}", **options)
