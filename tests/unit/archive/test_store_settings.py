"""The settings of Azure's and Google's clients. No client is created, so none can look for a cloud identity."""

import json

import pytest
from pydantic import ValidationError
from support.object_stores.gcs_stand_in import key_file, new_key

from kingbus_node.archive.store_errors import BucketError
from kingbus_node.archive.stores import azure_config, check_credentials, google_config
from kingbus_node.config.schema import ArchiveSettings
from kingbus_operator.api.types import Archive

KEY = "AccountName=shop;AccountKey=aGlkZGVu"
PUBLIC = "https://shop.blob.core.windows.net"


@pytest.fixture
def settings(tmp_path):
    def make(url, credentials=None, encoding="utf-8", **more):
        if credentials is not None:
            more["credentials_file"] = tmp_path / "credentials"
            more["credentials_file"].write_text(credentials, encoding)
        return ArchiveSettings(url=url, **more)

    return make


@pytest.mark.parametrize("model", [ArchiveSettings, Archive])
def test_node_and_crd_accept_the_same_urls(model):
    for url in ("gs://bin_logs/orders", "gs://binlogs.example.com", "az://binlogs/a/b"):
        assert model(url=url).url == url
    for url in ("az://bin_logs", "az://binlogs/a?sig=x", "az://binlogs@shop/a", "gs:///orders", "gcs://binlogs"):
        with pytest.raises(ValidationError):
            model(url=url)


@pytest.mark.parametrize(
    ("credentials", "endpoint", "environ", "expected"),
    [
        (f"{KEY}\r\n", None, {}, ("access_key", "shop", None)),
        (
            f"{KEY};EndpointSuffix=core.windows.net",
            None,
            {"AZURE_ENDPOINT": "http://a"},
            ("access_key", "shop", PUBLIC),
        ),
        (f"{KEY};BlobEndpoint=http://a", "http://b", {}, ("access_key", "shop", "http://b")),
        (KEY, None, {"AZURE_STORAGE_ACCOUNT_NAME": "other"}, ("access_key", "shop", None)),
        (f"BlobEndpoint={PUBLIC};SharedAccessSignature=sp=r&sig=a%2Bb", None, {}, ("sas_token", "shop", PUBLIC)),
        (None, PUBLIC, {}, (None, "shop", PUBLIC)),
        (None, None, {"AZURE_STORAGE_ACCOUNT_NAME": "shop", "AWS_ENDPOINT": "http://a"}, (None, "shop", None)),
    ],
)
def test_azure_account_and_endpoint(settings, credentials, endpoint, environ, expected):
    config = azure_config(settings("az://binlogs", credentials, "utf-8-sig", endpoint=endpoint), environ)
    assert (config.get("credential_type"), config["account_name"], config.get("endpoint")) == expected


def test_azure_without_an_account_is_refused(settings):
    with pytest.raises(BucketError, match="storage account of az://binlogs is unknown"):
        azure_config(settings("az://binlogs"), {})


def test_google_key_cannot_name_another_endpoint(settings):
    key = {**json.loads(key_file(new_key())), "gcs_base_url": "http://a", "disable_oauth": True}
    config = google_config(settings("gs://binlogs", json.dumps(key), "utf-16"), {"AWS_ENDPOINT": "http://a"})
    assert config.keys() == {"service_account_key"}
    assert json.loads(config["service_account_key"]).keys() == {"client_email", "private_key_id", "private_key"}
    assert google_config(settings("gs://binlogs"), {}) == {}


@pytest.mark.parametrize(
    ("url", "credentials"),
    [
        ("az://binlogs", "[default]\naws_secret_access_key = hidden"),
        ("az://binlogs", "AccountName=shop;AccountKey=hidden!"),
        ("az://binlogs", "AccountKey=hiddenAA"),
        ("az://binlogs", "AccountName=shop;SharedAccessSignature=sig=hidden\nx"),
        ("az://binlogs", f"{KEY};BlobEndpoint=hidden"),
        ("gs://binlogs", "hidden"),
        ("gs://binlogs", '["hidden"]'),
        ("gs://binlogs", '{"type": "authorized_user", "refresh_token": "hidden"}'),
        ("gs://binlogs", '{"client_email": "a", "private_key_id": "1", "private_key": "hidden"}'),
        ("s3://binlogs", "AccountName=shop;AccountKey=hiddenAA"),
    ],
)
def test_credentials_of_another_format_are_refused_without_quoting_them(settings, url, credentials):
    with pytest.raises(BucketError, match=r"archive\.credentials_file") as refusal:
        check_credentials(settings(url, credentials))
    assert "hidden" not in str(refusal.value)
