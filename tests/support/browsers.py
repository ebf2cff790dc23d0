"""Headless Chromium, driven over its DevTools protocol. It reaches nothing but loopback."""

import asyncio
import itertools
import json
import time
from contextlib import asynccontextmanager

import websockets
from waiting import SAFETY_S, until

FLAGS = [
    *("--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run"),
    *("--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-proxy-server"),
    *("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--remote-debugging-port=0"),
]


class Tab:
    def __init__(self, socket):
        self.socket, self.ids, self.session, self.events = socket, itertools.count(1), {}, []

    async def command(self, method, **params):
        request = {"id": next(self.ids), "method": method, "params": params, **self.session}
        await self.socket.send(json.dumps(request))
        while (message := json.loads(await self.socket.recv())).get("id") != request["id"]:
            self.events.append(message)
        assert "error" not in message, message
        return message["result"]

    async def run(self, script):
        """Return a script's value. It may use `$` and `$$`, as in the console."""
        outcome = await self.command(
            "Runtime.evaluate", expression=script, returnByValue=True, includeCommandLineAPI=True
        )
        assert "exceptionDetails" not in outcome, outcome
        return outcome["result"].get("value")

    async def shows(self, selector, text):
        """Wait until a visible element has the text."""
        script = f"$$({selector!r}).filter((each) => each.checkVisibility()).map((each) => each.textContent).join()"
        give_up = time.monotonic() + SAFETY_S
        while text not in (shown := await self.run(script)):
            assert time.monotonic() < give_up, shown
            await asyncio.sleep(0.02)

    def seen(self, method):
        return [event["params"] for event in self.events if event["method"] == method]


@asynccontextmanager
async def browser_tab(profile):
    command, address = ["chromium", *FLAGS, f"--user-data-dir={profile}", "about:blank"], profile / "DevToolsActivePort"
    process = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.DEVNULL)
    try:
        await until(lambda: address.exists() and address.read_text())
        url = "ws://127.0.0.1:" + "".join(address.read_text().split())
        async with websockets.connect(url, max_size=None, max_queue=None, proxy=None) as socket:
            tab = Tab(socket)
            target = await tab.command("Target.createTarget", url="about:blank")
            tab.session = await tab.command("Target.attachToTarget", flatten=True, **target)
            await tab.command("Runtime.enable")
            await tab.command("Network.enable")
            yield tab
    finally:
        process.terminate()
        await process.wait()
