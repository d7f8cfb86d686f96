"""Make `bench` importable under plain `pytest`, which does not put the repository's root on the path."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[3]))
