"""Extracts the cause from the store clients' errors, which are long XML or debug dumps, and adds what to check."""

import html
import re
from typing import Final

from kingbus_node.store.errors import StoreError

_XML: Final = re.compile(r"<Code>(?P<code>[^<]*)</Code>(?:.*?<Message>(?P<message>[^<\n]*)[^<]*</Message>)?", re.DOTALL)
"""Only the first line of a message: Azure adds the request's id and time."""
_STATUS: Final = re.compile(r"non-2xx status code: (\d{3}[^:\n]*)")
_NOT_DELETED: Final = re.compile(r"request failed for key (?P<key>.+?): (?P<message>.*) \(code: (?P<code>\w+)\)")
"""The store has accepted a batch of deletions, but has not deleted this object."""
_OS_ERROR: Final = re.compile(r'Os \{[^}]*message: "([^"]+)"')
_CERTIFICATE: Final = re.compile(r"InvalidCertificate\(\s*(?:Other\(\s*OtherError\(\s*)?(\w+)")
_OWN_ERROR: Final = re.compile(r"credential provider: BucketError: (.*)")
_VARYING: Final = re.compile(r"\?\S+| in \d[\d.]*[a-zµ]+|, after \d+ retries, max_retries: .*?(?= - )")
"""Query strings and timings. Without them a repeated error has the same text, and is logged once."""
_MAX_LENGTH: Final = 200
_TRY_AGAIN: Final = ("5", "408", "409", "429")  # how the HTTP statuses begin with which a store asks for a retry
_DELETE_AGAIN: Final = ("InternalError", "ServiceUnavailable", "SlowDown", "OperationAborted", "5", "408", "429")

_CREDENTIALS: Final = "Check archive.credentials_file, or the credentials in the environment"
_REGION: Final = "Set archive.region to the bucket's region"
_ADVICE: Final = {
    "NoSuchBucket": "Create the bucket, or correct archive.url",
    "InvalidAccessKeyId": _CREDENTIALS,
    "SignatureDoesNotMatch": _CREDENTIALS,
    "ExpiredToken": _CREDENTIALS,
    "InvalidToken": _CREDENTIALS,
    "AuthenticationRequired": _CREDENTIALS,
    "ContainerNotFound": "Create the container, or correct archive.url",
    "AuthenticationFailed": _CREDENTIALS,
    "AuthorizationFailure": _CREDENTIALS,
    "InvalidAuthenticationInfo": _CREDENTIALS,
    "AuthorizationHeaderMalformed": _REGION,
    "PermanentRedirect": _REGION,
    "RequestTimeTooSkewed": "Correct this machine's clock",
}
_DENIED: Final = ("AccessDenied", "AuthorizationPermissionMismatch")
_PERMISSIONS: Final = {
    "s3": "s3:GetObject, s3:PutObject and s3:ListBucket, and s3:DeleteObject to prune backups",
    "gs": "the role Storage Object User",
    "az": "the role Storage Blob Data Contributor, or a signature with the permissions rcwdl",
}
_CERTIFICATE_FAULTS: Final = {
    "UnknownIssuer": "is signed by an unknown CA. Set archive.tls.ca to that CA's certificate",
    "BadSignature": "is not signed by the trusted CA of that name. Set archive.tls.ca to the right CA's certificate",
    "NotValidForName": "is for another host name. Use a name from the certificate in archive.endpoint",
    "Expired": "has expired. Renew it, or correct this machine's clock",
    "NotValidYet": "is not valid yet. Correct this machine's clock",
    "CaUsedAsEndEntity": "is a CA certificate. Give the store one with CA:FALSE, and set archive.tls.ca to its issuer",
}
_SETUP_FAULTS: Final = (
    ("HTTP request to an HTTPS server", "{endpoint} expects TLS. Use https:// in archive.endpoint"),
    ("InvalidContentType", "{endpoint} does not speak TLS. Check the scheme and port of archive.endpoint"),
    ("redirect without LOCATION", "the bucket is in another region. " + _REGION),
)
_TOKEN_REQUEST: Final = re.compile("/latest/api/token|/computeMetadata/|/metadata/identity/")
"""The paths at which AWS, Google and Azure give a machine its token. A client without credentials asks there too."""
_TOKEN_AGAIN: Final = (*_TRY_AGAIN, "404", "410")  # Azure's service sends these two while it is being updated
_NETWORK_FAULTS: Final = (
    ("dns error", "the host name of {endpoint} does not resolve. Check archive.endpoint and DNS"),
    ("TimedOut", "{endpoint} did not answer in time. Check the store and the network"),
    ("kind: Timeout", "{endpoint} did not answer in time. Check the store and the network"),
)


class BucketError(StoreError):
    """A request to the object store failed."""


class OutageError(BucketError):
    """A request failed in a way that may pass: the store is unreachable, overloaded or failing."""


def is_outage(error: BaseException, *, had_credentials: bool = False) -> bool:
    """Return whether the same request may succeed later, without a change to the settings or the bucket.

    `had_credentials` says that an earlier request has succeeded. Nothing else tells a token service that is failing
    from a machine that has none.
    """
    text = str(error)
    if _OWN_ERROR.search(text) or _CERTIFICATE.search(text) or any(marker in text for marker, _ in _SETUP_FAULTS):
        return False
    if _TOKEN_REQUEST.search(text):
        status = _STATUS.search(text)
        return had_credentials and (status is None or status[1].startswith(_TOKEN_AGAIN))
    if found := _NOT_DELETED.search(text):
        return found["code"].startswith(_DELETE_AGAIN)
    if found := _STATUS.search(text):
        return found[1].startswith(_TRY_AGAIN) or error_code(error) == "RequestTimeout"  # which S3 sends with 400
    return True


def error_code(error: BaseException) -> str:
    """Return the store's error code, such as ``NoSuchKey``; empty if the store sent none."""
    found = _XML.search(str(error))
    return found["code"] if found else ""


def describe(error: BaseException, endpoint: str, scheme: str, *, had_credentials: bool = False) -> str:
    """Return the cause of a failed request to `endpoint` in one line. `scheme` is that of ``archive.url``."""
    text = str(error)
    if found := _OWN_ERROR.search(text):  # the credentials file is read for each request
        return found[1]
    if _TOKEN_REQUEST.search(text):
        if not had_credentials:
            return "no credentials were found. Set archive.credentials_file"
        status = _STATUS.search(text)
        answer = "did not answer" if status is None else f"answered HTTP {_one_line(status[1])}"
        return f"the token of this machine's identity could not be refreshed: the metadata service {answer}"
    if found := _NOT_DELETED.search(text):
        response = _one_line(f"{found['key']}: {found['code']}: {found['message']}").rstrip(".")
        advice = f". Check whether the object is locked, and the credentials: they need {_PERMISSIONS[scheme]}"
        return response if is_outage(error) else response + advice
    if found := _XML.search(text):
        response = ": ".join(_one_line(html.unescape(part)).rstrip(".") for part in found.groups() if part)
        if found["code"] in _DENIED:
            return f"{response}. Check the credentials: they need {_PERMISSIONS[scheme]}"
        return ". ".join(filter(None, (response, _ADVICE.get(found["code"]))))
    if found := _CERTIFICATE.search(text):
        fault = _CERTIFICATE_FAULTS.get(found[1].removesuffix("Context"), f"is not valid ({found[1]})")
        return f"the TLS certificate of {endpoint} {fault}"
    for marker, cause in (*_SETUP_FAULTS, *_NETWORK_FAULTS):
        if marker in text:
            return cause.format(endpoint=endpoint)
    if found := _STATUS.search(text):
        return f"{endpoint} answered HTTP {_one_line(found[1])}"
    if "HTTP error:" in text and "kind: Connect," not in text:
        advice = ". If it expects TLS, use https:// in archive.endpoint" if endpoint.startswith("http:") else ""
        return f"{endpoint} closed the connection early{advice}"
    if found := _OS_ERROR.search(text):
        return f"the connection to {endpoint} failed: {found[1]}. Check that the store is running, and archive.endpoint"
    return _one_line(_VARYING.sub("", text.partition("\n")[0]))


def _one_line(text: str) -> str:
    return " ".join(text.split())[:_MAX_LENGTH]
