"""Waking through conda-forge's ntfy and npm's web-push-testing.

The second listens on all addresses. So each test runs this file as a program, in a network namespace of its own.
"""

import asyncio
import base64
import json
import os
import subprocess
import sys
from pathlib import Path

import aiohttp
import pytest
from privileges import skip_unprivileged
from push_service import CONTENT, Browser
from waiting import until

from benchmarks import namespaces
from benchmarks.servers import Server
from peercore import Mesh

pytestmark = pytest.mark.outside

INSTALLED = Path(__file__).parents[3] / "build/outside"
PORT = 8090


@pytest.mark.parametrize("service", ["ntfy", "web_push_testing"])
def test_a_real_service_takes_the_push(service, tmp_path, authority):
    issued = authority.issue(service)
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path), "SSL_CERT_FILE": str(authority.ca_file)}
    words = sys.executable, __file__, service, str(issued.certificate_file), str(issued.key_file)
    try:
        with namespaces.hosts(1) as (host,):
            done = subprocess.run(host.command(*words), cwd=tmp_path, env=environment, capture_output=True, text=True)
    except namespaces.NoNamespaces as error:
        skip_unprivileged(f"no network namespaces can be made here: {error}")
    assert (done.returncode, done.stdout) == (0, "woken\n"), done.stderr


async def fetch(method, url, body=None):
    async with aiohttp.request(method, url, json=body, raise_for_status=True) as response:
        return await response.text()


async def wake_once(hub, subscribe):
    """Let a new member subscribe and sleep, and send it mail. Return its subscription once the push is accepted."""
    async with Mesh("phone", join=await hub.invite("phone"), listen=None) as phone:
        subscription = await subscribe(phone.push_key)
    async with Mesh("phone", wake=subscription, listen=None) as phone:
        await phone.catch_up()
    await hub.send("phone", "note")
    await until(lambda: hub.get_stats()["wake_pushes"] or hub.get_stats()["wake_failed"])
    assert hub.get_stats()["wake_pushes"] == 1
    return subscription


async def ntfy(certificate, key):
    origin = f"https://127.0.0.1:{PORT}"
    browser = Browser(f"{origin}/upAbcdefghijkl?up=1")
    command = [
        INSTALLED / "bin/ntfy",
        "serve",
        "--listen-http",
        "127.0.0.1:8080",
        "--listen-https",
        f"127.0.0.1:{PORT}",
    ]
    with Server([*command, "--cert-file", certificate, "--key-file", key], Path(), PORT, origin):
        async with Mesh("hub", create=True, hub=True, push_origins=origin) as hub:
            await wake_once(hub, lambda _: asyncio.sleep(0, browser.subscription))
        message = json.loads(await fetch("GET", f"{origin}/upAbcdefghijkl/json?poll=1"))["message"]
    assert browser.decrypt(base64.b64decode(message)) == CONTENT


async def web_push_testing(*_):
    origin = f"http://localhost:{PORT}"
    command = [INSTALLED / "bin/node", INSTALLED / "node_modules/web-push-testing/src/bin/server.js", str(PORT)]

    async def subscribe(push_key):
        options = {"userVisibleOnly": "true", "applicationServerKey": push_key}
        return json.loads(await fetch("POST", f"{origin}/subscribe", options))["data"]

    with Server(command, Path(), PORT, origin):
        async with Mesh("hub", create=True, hub=True, push_origins=origin) as hub:
            client = (await wake_once(hub, subscribe))["clientHash"]
            got = json.loads(await fetch("POST", f"{origin}/get-notifications", {"clientHash": client}))
            assert got["data"]["messages"] == [CONTENT.decode()]

            await fetch("POST", f"{origin}/expire-subscription/{client}")
            hub._waker._subscribers[hub.members["phone"].peer_id].not_before = 0
            await hub.send("phone", "note")
            await until(lambda: hub.get_stats()["wake_gone"])


if __name__ == "__main__":
    asyncio.run({"ntfy": ntfy, "web_push_testing": web_push_testing}[sys.argv[1]](*sys.argv[2:]))
    print("woken")
