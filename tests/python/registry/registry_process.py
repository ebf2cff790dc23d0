"""A node in a process of its own that gossips over HTTP: v1.2 in plain Python, or ours.

Run as a program it is that process: `registry_process.py SIDE NODE`. It prints the address of its server; then each
command is one line of JSON on its standard input, and so is its answer. Messages are POSTed as
{"from": node, "message": {...}}.
"""

import asyncio
import contextlib
import http.server
import json
import os
import queue
import subprocess
import sys
import threading
import time
import urllib.request

BASELINE, NATIVE = "baseline", "native"


class RegistryProcess:
    """The other end of such a process."""

    def __init__(self, side, node_id):
        command = [sys.executable, "-W", "error", __file__, side, node_id]
        self.node_id = node_id
        # What its daemon threads have on their stacks when it ends looks lost.
        environ = {**os.environ, "ASAN_OPTIONS": "detect_leaks=0"}
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environ)
        self.address = self._answer()

    def _answer(self):
        line = self.process.stdout.readline()
        assert line, "the process ended"
        return json.loads(line)

    def call(self, command, *arguments):
        self.process.stdin.write(json.dumps([command, *arguments]) + "\n")
        self.process.stdin.flush()
        return self._answer()

    def until(self, condition, *others):
        """Let all of them gossip until the condition holds for what this one knows."""
        give_up = time.monotonic() + 60
        while not condition(self.call("state")):
            assert time.monotonic() < give_up, self.call("state")
            for each in (self, *others):
                each.call("round")
            time.sleep(0.01)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.stdin.close()
        self.process.stdout.close()
        assert self.process.wait(60) == 0


class Node:
    """What the commands do. The lock is the callers' affair in v1.2; ours needs none."""

    def __init__(self, registry):
        self.registry = registry
        self.lock = threading.Lock()
        self.peers = {}
        self.outbox = queue.SimpleQueue()
        registry.add_gossip_callback(lambda to, message: self.outbox.put((to, message)))
        threading.Thread(target=self.send_all, daemon=True).start()

    def send_all(self):
        while True:
            to, message = self.outbox.get()
            body = json.dumps({"from": self.registry.node_id, "message": message}).encode()
            # v1.2 gives the own id where it means everybody.
            for each in [to] if to != self.registry.node_id else list(self.peers):
                request = urllib.request.Request(self.peers[each], body, {"Content-Type": "application/json"})
                with contextlib.suppress(OSError):  # it has ended
                    urllib.request.urlopen(request, timeout=60).close()

    def receive(self, body):
        with self.lock:
            self.registry.on_gossip(body["from"], body["message"])

    def do_meet(self, peers):
        self.peers = peers

    def do_register(self, entity_id, endpoint, capabilities):
        with self.lock:
            asyncio.run(self.registry.register_local(entity_id, entity_id.upper(), endpoint, capabilities))

    def do_heartbeat(self, entity_id):
        with self.lock:
            return self.registry.update_heartbeat(entity_id)

    def do_withdraw(self, entity_id):
        with self.lock:
            return self.registry.unregister_local(entity_id)

    def do_round(self):
        with self.lock:
            asyncio.run(self.registry._do_gossip_round())

    def do_state(self):
        with self.lock:
            return {entity_id: each.to_dict() for entity_id, each in self.registry._entries.items()}

    def do_find(self, capability):
        with self.lock:
            return [each.entity_id for each in self.registry.find_by_capability(capability)]


def registry_of(side, node_id):
    if side == NATIVE:
        from peercore.services.distributed_registry import DistributedRegistry
    else:
        from registry_baseline import baseline

        DistributedRegistry = baseline().DistributedRegistry
    return DistributedRegistry(node_id)


def serve(node):
    """Start the server; its address."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            node.receive(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}/gossip"


if __name__ == "__main__":
    this = Node(registry_of(*sys.argv[1:]))
    print(json.dumps(serve(this)), flush=True)
    for line in iter(sys.stdin.readline, ""):
        name, *given = json.loads(line)
        print(json.dumps(getattr(this, f"do_{name}")(*given)), flush=True)
