"""A command that waits for a silent tool ends at SIGTERM, whichever thread gets the signal."""

import signal
import subprocess
import threading

import pytest

from kingbus_node.jobs.copies.tool_output import tool_output
from kingbus_node.util.signals import interruptible


@pytest.mark.timeout(60)
def test_signal_to_another_thread_ends_the_wait():
    tool = subprocess.Popen(["sleep", "30"], stdout=subprocess.PIPE, start_new_session=True)
    other_thread = threading.Timer(0.3, lambda: signal.pthread_kill(threading.get_ident(), signal.SIGTERM))

    def read():
        with interruptible(), tool_output(tool, 1024) as chunks:
            other_thread.start()
            list(chunks)

    with pytest.raises(KeyboardInterrupt):
        read()
    other_thread.join()
    assert tool.returncode == -signal.SIGKILL  # it has not ended by itself
