"""The stories are played by the real code, and end as they are written."""

from __future__ import annotations

from pathlib import Path

import pytest
from support import golden

from .theatre import STORIES, Theatre


@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.stem)
def test_it_happens_as_it_is_told(story: Path) -> None:
    golden.check(story, Theatre().play(story.read_text()))
