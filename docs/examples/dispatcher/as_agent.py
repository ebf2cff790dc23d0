"""Runs any HTTP server as an agent: ``python as_agent.py uvicorn upper_agent:app``.

It keeps the server registered. On SIGTERM or Ctrl-C, it stops the server only once no job can be lost.
"""

import logging
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Literal

import httpx

NAME, URL, SLOTS = os.environ["NAME"], os.environ["URL"], int(os.environ["SLOTS"])
MODELS, KINDS = os.environ["MODELS"].split(), os.environ.get("KINDS", "").split()
GATEWAYS, TOKEN = os.environ["GATEWAY_URLS"].split(), os.environ["AGENT_TOKEN"]
HEARTBEAT_S = 5
GOSSIP_S = 2  # the time in which a removal reaches all gateways
DRAIN_S = 120  # the gateway waits no longer for a job

logger = logging.getLogger(__name__)
client = httpx.Client(headers={"Connection": "close"}, trust_env=False)
events: SimpleQueue[Literal["responded", "stop"]] = SimpleQueue()  # unlike an Event, it is safe in a signal handler


def tell_a_gateway(method: str, body: Any = None) -> None:
    for gateway in GATEWAYS:
        try:
            url, headers = f"{gateway}/agents/{NAME}", {"Authorization": f"Bearer {TOKEN}"}
            client.request(method, url, json=body, headers=headers).raise_for_status()
            return
        except httpx.HTTPError as error:
            logger.warning("%s to the gateway %s failed: %r", method, gateway, error)


def server_responds() -> bool:
    try:
        client.head(URL, timeout=DRAIN_S)  # any status will do, and a server may finish its jobs first
    except httpx.TransportError:
        return False
    return True


def keep_probing() -> None:
    while True:
        if is_up := server_responds():
            events.put("responded")
        time.sleep(HEARTBEAT_S if is_up else 0.1)


def stay_registered(server: subprocess.Popen[bytes]) -> None:
    """Send heartbeats while the server responds, until it exits or a signal arrives."""
    threading.Thread(target=keep_probing, daemon=True).start()  # so that a hung server delays no signal
    while server.poll() is None:
        with suppress(Empty):
            if events.get(timeout=0.5) == "stop":
                return
            tell_a_gateway("PUT", {"url": URL, "models": MODELS, "slots": SLOTS, "kinds": KINDS})


def wait_for_the_last_job() -> None:
    """Wait until the server has accepted all its jobs. When it stops, it finishes those, but resets any others."""
    time.sleep(GOSSIP_S)
    server_responds()  # it accepts connections in order, so no job is left in its backlog now


def main() -> None:
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda *_: events.put("stop"))
    with subprocess.Popen(sys.argv[1:], process_group=0) as server:  # in its own group, Ctrl-C does not reach it
        try:
            stay_registered(server)
            tell_a_gateway("DELETE")
            if server.poll() is not None:
                sys.exit(f"the server has exited with status {server.returncode}")
            wait_for_the_last_job()
        finally:
            server.terminate()


if __name__ == "__main__":
    main()
