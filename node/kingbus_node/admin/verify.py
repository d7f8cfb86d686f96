"""Runs ``POST /v1/verify``: verifies the log in a subprocess, which is killed when the request ends."""

import asyncio
import contextlib
import json
import sys
from http import HTTPStatus

from aiohttp import web

from kingbus_node.admin.backend import NodeBackend
from kingbus_node.admin.openapi import LINES
from kingbus_node.admin.problems import problem


class VerifyHandler:
    """The handler that verifies the log in a subprocess and streams its output. One verification runs at a time."""

    def __init__(self, node: NodeBackend) -> None:
        self._node = node
        self._verifying = False

    async def verify(self, request: web.Request) -> web.StreamResponse:
        if self._verifying:
            return problem(HTTPStatus.CONFLICT, "this node's log is already being verified: wait for that to finish")
        self._verifying = True
        command = [sys.executable, "-m", "kingbus_node.store.verify", str(self._node.log_directory)]
        try:
            process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE, limit=1 << 20)
            try:
                return await self._report(request, process)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()
        finally:
            self._verifying = False

    async def _report(self, request: web.Request, process: asyncio.subprocess.Process) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": LINES})
        await response.prepare(request)
        output = process.stdout
        line = b""
        while output is not None and (following := await output.readline()):
            line = following
            await response.write(line)
        if await process.wait():
            await response.write(
                b'{"error": "verification failed before the end of the log; see the node\'s output"}\n'
            )
        else:
            self._node.report_corruption(json.loads(line)["damages"])
        await response.write_eof()
        return response
