"""Creates keys, starts a gateway and three agents on loopback, and submits a few jobs."""

import os
import secrets
import socket
import subprocess
import sys
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx

from peercore import Identity

AGENTS = ["ann", "ben", "cat"]


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def configure(directory: Path, gateways: list[str], agents: list[str], ports: list[int]) -> dict[str, dict[str, str]]:
    """Create the keys, and return each process's environment variables by name. Each takes two of the ports."""
    identities = {name: Identity.create() for name in [*gateways, *agents]}
    for name, identity in identities.items():
        identity.save(directory / f"{name}.pem")
    addresses = {name: f"tcp://127.0.0.1:{ports.pop()}" for name in identities}
    shared = {
        "NETWORK_KEY": secrets.token_hex(32),
        "TRUSTED_KEYS": " ".join(b64encode(identities[name].public_key).decode() for name in agents),
        "PEERCORE_BOOTSTRAP_PEERS": ",".join(f"{identities[name].peer_id}@{addresses[name]}" for name in identities),
    }
    return {
        name: {
            **shared,
            "NAME": name,
            "IDENTITY_FILE": str(directory / f"{name}.pem"),
            "GOSSIP_ADDRESS": addresses[name],
            "UVICORN_PORT": str(port := ports.pop()),
            "URL": f"http://127.0.0.1:{port}",
        }
        for name in identities
    }


@contextmanager
def running(module: str, environment: dict[str, str], directory: Path) -> Iterator[None]:
    """Run an application under uvicorn while the context lasts."""
    command = [sys.executable, "-m", "uvicorn", f"{module}:app", "--app-dir", str(Path(__file__).resolve().parent)]
    with subprocess.Popen(
        [*command, "--log-level", "warning"], cwd=directory, env=os.environ | environment, stdout=subprocess.DEVNULL
    ) as process:
        try:
            while not is_up(environment["URL"]):
                if process.poll() is not None:
                    raise SystemExit(f"{environment['NAME']} did not start")
                time.sleep(0.1)
            yield
        finally:
            process.terminate()


def is_up(url: str) -> bool:
    try:
        httpx.get(url, trust_env=False)
    except httpx.TransportError:
        return False
    return True


def main() -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        settings = configure(directory, ["gateway"], AGENTS, free_ports(8))
        stack.enter_context(running("gateway", settings["gateway"], directory))
        client = httpx.Client(base_url=settings["gateway"]["URL"], headers={"X-Tenant": "acme"}, trust_env=False)
        stack.enter_context(client)

        def submit(text: str) -> Any:
            return client.post("/jobs", json={"kind": "upper", "text": text}).raise_for_status().json()

        first_job = f"/jobs/{submit('early')['queued']}"
        print("without agents, a job is", client.get(first_job).json()["status"])
        for name in AGENTS:
            stack.enter_context(running("upper_agent", settings[name], directory))
        while (status := client.get(first_job).json()["status"]) == "pending":
            time.sleep(0.1)
        print("with agents, it is", status)
        print("the next job gets its reply:", submit("hello")["text"])
        with ThreadPoolExecutor(30) as threads:
            agents = Counter(reply["agent"] for reply in threads.map(submit, ["burst"] * 30))
        print("a burst of 30 jobs goes to", ", ".join(sorted(agents)))


if __name__ == "__main__":
    main()
