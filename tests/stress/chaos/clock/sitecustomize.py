"""A wall clock that is wrong by as many seconds as a file says: Python imports this when it starts, if PYTHONPATH has
this folder. Monotonic time goes on as it is, as it does where somebody sets a machine's clock.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

_FILE = Path(os.environ["CLOCK_IS_WRONG_BY"])
_right = time.time


def _wrong() -> float:
    return _right() + float(_FILE.read_text() or 0)  # empty while it is being written


time.time = _wrong
