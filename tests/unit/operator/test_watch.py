"""kopf's part in the operator, against a server that knows only the requests of a watch."""

import asyncio
import threading

from aiohttp import web
from kubernetes.aio.client import Configuration
from support.kube.api import eventually

from kingbus_operator.api import API_VERSION, GROUP, KIND, PLURAL, VERSION
from kingbus_operator.shell import watch as module


def resources(plural, kind):
    verbs = ["list", "watch"]
    return {"resources": [{"name": plural, "singularName": "", "kind": kind, "namespaced": True, "verbs": verbs}]}


DISCOVERY = {
    "/api": {"versions": ["v1"]},
    "/api/v1": resources("namespaces", "Namespace"),
    "/apis": {
        "groups": [{"name": GROUP, "versions": [{"version": VERSION}], "preferredVersion": {"version": VERSION}}]
    },
    f"/apis/{API_VERSION}": resources(PLURAL, KIND),
}


class WatchServer:
    """An API server with one cluster in each namespace. It is also the queue that the watches fill."""

    def __init__(self):
        self.configuration = Configuration(api_key={"BearerToken": "Bearer old"})
        self.forbidden = set()
        self.refusals = 0
        self.starts = 0
        self.queued = asyncio.Queue()
        self.ended = asyncio.Event()
        self.accepts = lambda _authorization: True

    def add(self, namespace, name):
        assert threading.current_thread() is threading.main_thread()
        self.queued.put_nowait((namespace, name))

    async def respond(self, request):
        if request.path in DISCOVERY:
            self.starts += request.path == "/api"
            return web.json_response(DISCOVERY[request.path])
        if not self.accepts(request.headers["Authorization"]):
            return web.json_response({}, status=401)
        namespace = request.path.split("/")[-2]
        if namespace in self.forbidden:
            self.refusals += 1
            return web.json_response({}, status=403)
        if "watch" in request.query:
            await self.ended.wait()
        cluster = {"metadata": {"namespace": namespace, "name": "orders", "uid": namespace, "resourceVersion": "1"}}
        return web.json_response({"metadata": {"resourceVersion": "1"}, "items": [cluster]})

    async def run(self, namespaces, scenario):
        runner = web.ServerRunner(web.Server(self.respond))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        self.configuration.host = f"http://127.0.0.1:{runner.addresses[0][1]}"
        watches = asyncio.create_task(module.watch(self, self.configuration, namespaces, threading.Event()))
        try:
            await asyncio.wait_for(scenario(), 60)
        finally:
            watches.cancel()
            await asyncio.get_running_loop().shutdown_default_executor()
            self.ended.set()
            await runner.cleanup()


def test_namespace_without_a_role_neither_stops_nor_restarts_the_other_watches(monkeypatch):
    backoffs = module._EndlessBackoffs.__iter__
    monkeypatch.setattr(module._EndlessBackoffs, "__iter__", lambda self: (wait / 1000 for wait in backoffs(self)))
    server = WatchServer()
    server.forbidden.add("lost")

    async def has_retried_often():
        return server.refusals > 20

    async def scenario():
        assert await server.queued.get() == ("shop", "orders")
        await eventually(has_retried_often)
        server.forbidden.clear()
        assert await server.queued.get() == ("lost", "orders")

    asyncio.run(server.run(["lost", "shop"], scenario))
    assert server.starts == 1


def test_rotated_token_is_used_without_a_restart():
    server = WatchServer()

    def rotate(authorization):
        server.configuration.api_key["BearerToken"] = "Bearer new"
        return authorization == "Bearer new"

    async def scenario():
        assert await server.queued.get() == ("shop", "orders")

    server.accepts = rotate
    asyncio.run(server.run(["shop"], scenario))
    assert server.starts == 1
