"""Temporary directories for fixtures that the tests of a module share.

pytest keeps those of `tmp_path_factory` until the run ends, and the servers of all modules would fill the disk.
"""

import shutil

import pytest


@pytest.fixture(scope="module")
def module_directory(request, tmp_path_factory):
    """Yield a function that creates a directory. It is deleted after the module's tests, unless one of them failed."""
    created, failed_before = [], request.session.testsfailed

    def create(name):
        created.append(tmp_path_factory.mktemp(name))
        return created[-1]

    yield create
    if request.session.testsfailed == failed_before:
        for directory in created:
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(exist_ok=True)  # so that no later directory gets its name
