"""A failed refresh of a machine identity's token is an outage, once credentials have worked.

The texts are the first lines of errors that obstore 0.12.1 raised for a failing store on loopback, with the path of
each cloud's token in place of the object's. No test here sends a request.
"""

from unittest import mock

import obstore
import pytest
from obstore.exceptions import GenericError

from kingbus_node.archive import patient_bucket
from kingbus_node.archive.patient_bucket import PatientBucket
from kingbus_node.archive.store_errors import BucketError, describe, is_outage
from kingbus_node.config.schema import ArchiveSettings

PATHS = {
    "s3": "/latest/api/token",
    "gs": "/computeMetadata/v1/instance/service-accounts/default/token",
    "az": "/metadata/identity/oauth2/token",
}
RETRIED = "after 2 retries, max_retries: 2, retry_timeout: 60s "
FAILURES = {
    "did not answer": f"in 1.760529174s, {RETRIED} - HTTP error: error sending request",
    "429": f"in 271.311727ms, {RETRIED} - Server returned non-2xx status code: 429 Too Many Requests: ",
    "503": f"in 265.125709ms, {RETRIED} - Server returned non-2xx status code: 503 Service Unavailable: ",
    "400": "in 1.079ms - Server returned non-2xx status code: 400 Bad Request: ",
}


def token_error(scheme, failure):
    return GenericError(f"Generic S3 error: Error performing GET http://127.0.0.1{PATHS[scheme]} {FAILURES[failure]}")


@pytest.mark.parametrize("scheme", PATHS)
@pytest.mark.parametrize("failure", FAILURES)
def test_token_error_is_temporary_only_after_credentials_have_worked(scheme, failure):
    error = token_error(scheme, failure)
    assert not is_outage(error)
    assert "no credentials were found" in describe(error, "the store", scheme)
    assert is_outage(error, had_credentials=True) == (failure != "400")
    assert failure in describe(error, "the store", scheme, had_credentials=True)


def test_command_outlasts_a_failed_refresh_also_with_a_new_client(tmp_path, monkeypatch):
    keys = tmp_path / "keys"
    keys.write_text("[default]\naws_access_key_id = a\naws_secret_access_key = b\n")
    settings = ArchiveSettings(url="s3://token-refresh", endpoint="http://127.0.0.1:1", credentials_file=keys)
    error = token_error("s3", "503")
    monkeypatch.setattr(obstore, "get_range", mock.Mock(side_effect=[error, b"first", error, error, b"second"]))
    monkeypatch.setattr(patient_bucket, "_FIRST_PAUSE", 0.01)
    with pytest.raises(BucketError, match="no credentials were found"):
        PatientBucket(settings).read("part", 10)
    assert PatientBucket(settings).read("part", 10) == b"first"
    assert PatientBucket(settings).read("part", 10) == b"second"
