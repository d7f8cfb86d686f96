"""Decompresses the body of an authorized request. aiohttp would do that for refused ones too, and without a limit."""

import zlib
from compression import zstd

from aiohttp import web

from kingbus_node.util.errors import CommandRejected, Rejection


async def read_content(request: web.Request) -> bytes:
    """Return the uncompressed body. Raises CommandRejected, or aiohttp's error 413 if the body is too large."""
    encoding = request.headers.get("Content-Encoding", "").lower()
    limit = request.client_max_size
    try:
        content = _decompress(await request.read(), encoding, limit + 1)
    except (zlib.error, zstd.ZstdError) as error:
        raise CommandRejected(f"the body is not valid {encoding}: {error}", Rejection.MALFORMED) from error
    if len(content) > limit:
        raise web.HTTPRequestEntityTooLarge(max_size=limit, actual_size=len(content))
    return content


def _decompress(data: bytes, encoding: str, max_length: int) -> bytes:
    match encoding:
        case "gzip":
            return zlib.decompressobj(16 + zlib.MAX_WBITS).decompress(data, max_length)
        case "deflate":
            has_header = bool(data) and data[0] & 0x0F == zlib.DEFLATED  # some clients leave zlib's header out
            return zlib.decompressobj(zlib.MAX_WBITS if has_header else -zlib.MAX_WBITS).decompress(data, max_length)
        case "zstd":
            return zstd.ZstdDecompressor().decompress(data, max_length)
        case _:  # some clients name their character set in this header
            return data
