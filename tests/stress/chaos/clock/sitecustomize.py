"""Offset the wall clock by the number of seconds in a file. Python imports this at start-up if PYTHONPATH includes this
directory. Monotonic time is unaffected, as when a machine's clock is set.
"""

import os
import time
from pathlib import Path

_FILE = Path(os.environ["CLOCK_IS_WRONG_BY"])
_real_time = time.time


def _offset_time() -> float:
    return _real_time() + float(_FILE.read_text() or 0)  # empty while it is being written


time.time = _offset_time
