"""The clock, waits and threads of the code that the failover simulator runs.

That code uses this module instead of `time` and `threading`, which `make lint` checks. The simulator replaces these
names with its own, so write ``runtime.sleep``, and do not import the names themselves.
"""

from concurrent.futures import Future
from threading import Condition, Event, Lock, Thread
from time import monotonic, sleep, time

__all__ = ["Condition", "Event", "Future", "Lock", "Thread", "monotonic", "sleep", "time"]
