"""The last release, taken from the git history, for upgrade tests."""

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


LAST = EarlierRelease("bd762f98365018a1eb956983d85b0741dfa8e560", "0.6.0")
