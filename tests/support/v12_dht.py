"""A node as strict and as simple as v1.2's: it takes hosts literally, the last store wins, and it looks up nothing
before it stores. It shares no code with ours, and has aiohttp's default limits.
"""

import os
from datetime import UTC, datetime

import aiohttp
from aiohttp import web


async def request(port, route, host="127.0.0.1", /, **query):
    """Return the status and the JSON of one GET."""
    async with aiohttp.ClientSession() as http, http.get(f"http://{host}:{port}/dht/{route}", params=query) as response:
        return response.status, await response.json()


def _now():
    return datetime.now(UTC).replace(tzinfo=None).isoformat()


class OldNode:
    """Listens on loopback, and calls itself `host`."""

    def __init__(self, host="127.0.0.1", node_id=None):
        self.id, self.host, self.port = node_id or os.urandom(20).hex(), host, 0
        self.contacts, self.storage = {}, {}

    async def start(self):
        app = web.Application()
        app.router.add_get("/dht/{route}", self.respond)
        self._runner = web.AppRunner(app, shutdown_timeout=0.01)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port).start()
        self.port = self._runner.addresses[0][1]

    async def stop(self):
        await self._runner.cleanup()

    async def respond(self, request):
        try:
            return web.json_response(getattr(self, f"_{request.match_info['route']}")(request.query))
        except (KeyError, ValueError) as error:
            return web.json_response({"error": str(error)}, status=400)

    async def join(self, port):
        assert (await request(port, "ping", node_id=self.id, host=self.host, port=self.port))[0] == 200
        await self._ask_for_nodes({"host": "127.0.0.1", "port": port}, self.id)

    async def store(self, key, value):
        self.storage[key] = value
        query = {"key": key.hex(), "value": value.hex(), "publisher_id": self.id}
        closest = self._closest(key.hex())[:3]
        return [(await request(node["port"], "store", node["host"], **query))[0] for node in closest]

    async def find_value(self, key):
        asked = {self.id}
        while unasked := [node for node in self._closest(key.hex()) if node["node_id"] not in asked]:
            asked.add(unasked[0]["node_id"])
            await self._ask_for_nodes(unasked[0], key[:20].hex())
        for node in self._closest(key.hex())[:3]:
            if "value" in (found := (await request(node["port"], "find_value", node["host"], key=key.hex()))[1]):
                return bytes.fromhex(found["value"])
        return None

    async def _ask_for_nodes(self, node, target):
        sender = {"sender_id": self.id, "sender_host": self.host, "sender_port": self.port}
        _, found = await request(node["port"], "find_node", node["host"], target_id=target, **sender)
        assert len(found["nodes"]) <= 20
        for each in found["nodes"]:
            assert datetime.fromisoformat(each["last_seen"]).tzinfo is None
            assert type(each["port"]) is int
            self._add(each["node_id"], each["host"], each["port"])

    def _add(self, node_id, host, port):
        if node_id and host and port and bytes.fromhex(node_id).hex() != self.id:
            self.contacts[node_id] = {"node_id": node_id, "host": host, "port": int(port), "last_seen": _now()}

    def _closest(self, key):
        return sorted(self.contacts.values(), key=lambda node: int(node["node_id"], 16) ^ int(key[:40], 16))[:20]

    def _ping(self, query):
        self._add(query.get("node_id"), query.get("host"), query.get("port"))
        return {"status": "ok", "node_id": self.id, "timestamp": _now()}

    def _store(self, query):
        key, value = bytes.fromhex(query["key"]), bytes.fromhex(query["value"])
        if not key or not value:
            raise ValueError("Missing key or value")
        self.storage[key] = value
        return {"status": "stored", "key": query["key"]}

    def _find_node(self, query, name="target_id"):
        self._add(query.get("sender_id"), query.get("sender_host"), query.get("sender_port"))
        return {"nodes": self._closest(query[name])}

    def _find_value(self, query):
        nodes, value = self._find_node(query, "key"), self.storage.get(bytes.fromhex(query["key"]))
        return {"value": value.hex(), "publisher_id": None, "timestamp": _now()} if value else nodes

    def _stats(self, query):
        return {"node_id": self.id}
