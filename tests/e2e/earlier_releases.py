"""Earlier releases, taken from the git history, for upgrade tests."""

import io
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path

from scripts.release.image import ROOT
from support.tools import cache_directory


@dataclass(frozen=True)
class EarlierRelease:
    commit: str
    version: str
    python: str = "3.13.13"
    """The Python of its image, for which its lock files have wheels."""

    @property
    def image(self) -> str:
        return f"localhost/kingbus:{self.version}"

    def sources(self) -> Path | None:
        """Return a cached directory with its files, or None if the history lacks its commit."""
        directory = cache_directory() / f"kingbus-{self.commit[:12]}"
        if not directory.is_dir():
            result = subprocess.run(["git", "-C", ROOT, "archive", self.commit], capture_output=True, check=False)
            if result.returncode:
                return None
            new = directory.with_suffix(".new")
            with tarfile.open(fileobj=io.BytesIO(result.stdout)) as archive:
                archive.extractall(new)
            new.rename(directory)
        return directory


FIRST = EarlierRelease("3321e335e94bec49b1a06e4ec674e5f5a75a4ffc", "0.1.0")
FIRST_WITH_DATABASE_CHART = EarlierRelease("d28c3807d6ecc2c75f9355c3274cf21688d29820", "0.5.0")


def available() -> dict[EarlierRelease, Path]:
    """Return the files of each release that the history has."""
    return {release: sources for release in (FIRST, FIRST_WITH_DATABASE_CHART) if (sources := release.sources())}
