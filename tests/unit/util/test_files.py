"""Files that appear only once they are whole."""

import pytest

from kingbus_node.util.files import exists, is_dir, is_file, whole_file


def test_file_appears_whole_and_private_and_replaces_what_a_kill_left(tmp_path):
    (tmp_path / "left").write_text("a longer leftover")
    (tmp_path / "left").chmod(0o666)
    with whole_file(tmp_path / "file", temporary="left") as file:
        file.write(b"new")
        assert not (tmp_path / "file").exists()
    (path,) = tmp_path.iterdir()
    assert (path.name, path.read_text(), path.stat().st_mode & 0o777) == ("file", "new", 0o600)


def test_failure_keeps_the_old_file_and_leaves_nothing_else(tmp_path):
    (path := tmp_path / "file").write_text("old")
    with pytest.raises(KeyboardInterrupt), whole_file(path):
        raise KeyboardInterrupt
    with pytest.raises(FileExistsError), whole_file(path, replace=False) as file:
        file.write(b"new")
    assert [one.read_text() for one in tmp_path.iterdir()] == ["old"]


@pytest.mark.parametrize("check", [exists, is_file, is_dir])
def test_error_is_not_taken_for_a_missing_file(tmp_path, check):
    (tmp_path / "loop").symlink_to("loop")
    assert not check(tmp_path / "missing")
    with pytest.raises(OSError, match="symbolic links"):
        check(tmp_path / "loop")
