"""The owner and mode of files in a ``file://`` archive."""

import os

import pytest

from kingbus_node.archive.bucket import Bucket
from kingbus_node.config.schema import ArchiveSettings


@pytest.mark.namespaces  # needs root
def test_what_root_writes_belongs_to_the_owner_of_the_archive(tmp_path):
    os.chown(tmp_path, 1234, 5678)
    assert Bucket(ArchiveSettings(url=f"file://{tmp_path}")).create("backup-parts/1", b"accounts")
    directory, file = (tmp_path / "backup-parts").stat(), (tmp_path / "backup-parts/1").stat()
    assert (directory.st_uid, file.st_uid, file.st_gid, file.st_mode & 0o777) == (1234, 1234, 5678, 0o600)
