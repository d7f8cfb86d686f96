"""The status page: one HTML document that polls ``/v1/status`` and ``/v1/history``. It holds no data, so it needs no
token. Its Content-Security-Policy allows only its own script and styles, so a replica's user name cannot inject any.
"""

import base64
import hashlib
import re
from collections.abc import Mapping
from importlib import resources
from typing import Final

_INLINE: Final = re.compile(rb"<(script|style)>(.*?)</\1>", re.DOTALL)


def _policy(html: bytes) -> str:
    allowed = {
        kind.decode(): base64.b64encode(hashlib.sha256(text).digest()).decode() for kind, text in _INLINE.findall(html)
    }
    return (
        f"default-src 'none'; script-src 'sha256-{allowed['script']}'; style-src 'sha256-{allowed['style']}'; "
        "connect-src 'self'; img-src data:; form-action 'none'; base-uri 'none'; frame-ancestors 'none'"
    )


DOCUMENT: Final = resources.files(__package__).joinpath("page.html").read_bytes()

HEADERS: Final[Mapping[str, str]] = {
    "Content-Security-Policy": _policy(DOCUMENT),
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-cache",
}
