"""The archive's credentials and keys are read however an editor saved them."""

import pytest

from kingbus_node.archive.bucket import BucketError
from kingbus_node.archive.format import Keys, ObjectError
from kingbus_node.archive.stores import read_aws_credentials

KEY = bytes(range(32))
saved_as = pytest.mark.parametrize(
    ("encoding", "newline"), [("utf-8", "\r\n"), ("utf-8-sig", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")]
)


@saved_as
def test_credentials_with_bom_crlf_or_utf16(tmp_path, encoding, newline):
    path = tmp_path / "credentials"
    path.write_text("[default]\naws_access_key_id = id\naws_secret_access_key = secret\n", encoding, newline=newline)
    found = read_aws_credentials(path)
    assert (found["access_key_id"], found["secret_access_key"], found["token"]) == ("id", "secret", None)


@saved_as
def test_keys_with_bom_crlf_or_utf16(tmp_path, encoding, newline):
    path = tmp_path / "keys"
    path.write_text(f"{bytes(32).hex()}\n{KEY.hex()}\n", encoding, newline=newline)
    assert Keys.read(path).newest == Keys([KEY]).newest


@pytest.mark.parametrize("values", ["=\naws_secret_access_key = hidden", "= id\n  hidden\naws_secret_access_key = x"])
def test_an_empty_or_continued_credential_is_refused_without_quoting_it(tmp_path, values):
    path = tmp_path / "credentials"
    path.write_text(f"[default]\naws_access_key_id {values}\n")
    with pytest.raises(BucketError, match="one value for each key") as refusal:
        read_aws_credentials(path)
    assert "hidden" not in str(refusal.value)


@pytest.mark.parametrize(("content", "cause"), [(None, "No such file"), (b"\xff\xfd\x00", "not text in UTF-8")])
@pytest.mark.parametrize(
    ("read", "error", "setting"),
    [(read_aws_credentials, BucketError, "credentials_file"), (Keys.read, ObjectError, "key_file")],
)
def test_an_unreadable_file_names_its_setting(tmp_path, read, error, setting, content, cause):
    path = tmp_path / "file"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(error, match=f"{setting} {path} cannot be read: {cause}"):
        read(path)
