"""The real code produces the transcript that is stored in each story file."""

from pathlib import Path

import pytest
from support import golden

from .story_runner import STORIES, StoryRunner


@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.stem)
def test_story_matches_its_transcript(story: Path) -> None:
    golden.check(story, StoryRunner().run(story.read_text()))
