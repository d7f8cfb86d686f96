"""Terminal-only features: shell completion and progress messages."""

import json
import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest
from unit.admin.fakes import FakeCommands, FakeNode
from unit.admin.servers import serving

PROGRAM = Path(sys.executable).with_name("kingbus")


@pytest.mark.parametrize(("words", "offered"), [("kingbus binl", "binlogs"), ("kingbus binlogs find --g", "--gtid")])
def test_bash_completes_commands_and_options(words: str, offered: str) -> None:
    """Do what bash does: call the command's completion function, and read the result from COMPREPLY."""
    script = f"""
        PATH={PROGRAM.parent}:$PATH
        source <(kingbus completion bash)
        COMP_WORDS=({words}); COMP_CWORD=$(({len(words.split())} - 1))
        function=$(complete -p kingbus | sed 's/.*-F \\([^ ]*\\).*/\\1/')
        $function kingbus
        echo "${{COMPREPLY[@]}}"
    """
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.split() == [offered], done.stderr


@pytest.mark.parametrize("shell", ["zsh", "fish"])
def test_zsh_and_fish_completion_scripts_are_printed(shell: str) -> None:
    done = subprocess.run([PROGRAM, "completion", shell], capture_output=True, text=True, timeout=60, check=True)
    assert f"_KINGBUS_COMPLETE={shell}_complete" in done.stdout


def test_progress_goes_only_to_a_terminal_and_not_to_stdout() -> None:
    with serving(FakeNode(), commands=FakeCommands()) as server:
        command = [str(PROGRAM), "--admin", str(server.address), "leader", "transfer", "node-2", "-o", "json"]
        ours, theirs = pty.openpty()
        try:
            seen = subprocess.run(command, stdout=subprocess.PIPE, stderr=theirs, timeout=60, check=True)
            assert "waiting for" in os.read(ours, 4096).decode()
        finally:
            os.close(ours)
            os.close(theirs)
        piped = subprocess.run(command, capture_output=True, timeout=60, check=True)
    assert (piped.stdout, piped.stderr) == (seen.stdout, b"")
    assert json.loads(seen.stdout) == {"leader": "node-2"}
