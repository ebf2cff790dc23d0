"""Creates keys, starts a gateway and three agents on loopback, and sends them jobs and a chat."""

import json
import os
import secrets
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx

from peercore import Identity

AGENTS = ["ann", "ben", "cat"]
HERE = Path(__file__).resolve().parent
UVICORN = [sys.executable, "-m", "uvicorn", "--app-dir", str(HERE), "--log-level", "warning"]
GATEWAY_COMMAND = [*UVICORN, "gateway:app"]
AGENT_COMMAND = [sys.executable, str(HERE / "as_agent.py"), *UVICORN, "upper_agent:app"]


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def configure(directory: Path, gateways: list[str], agents: list[str], ports: list[int]) -> dict[str, dict[str, str]]:
    """Create the keys, and return each process's environment variables by name.

    A gateway takes two of the ports, and an agent one.
    """
    token = secrets.token_hex(32)
    settings = {}
    for name in [*gateways, *agents]:
        port = str(ports.pop())
        settings[name] = {"NAME": name, "UVICORN_PORT": port, "URL": f"http://127.0.0.1:{port}", "AGENT_TOKEN": token}
    for name in agents:
        settings[name] |= {"MODELS": "shouter", "SLOTS": "10", "KINDS": "upper"}
        settings[name]["GATEWAY_URLS"] = " ".join(settings[gateway]["URL"] for gateway in gateways)

    Identity.create().save(directory / "registry.pem")
    network_key = secrets.token_hex(32)
    identities = {name: Identity.create() for name in gateways}
    addresses = {name: f"tcp://127.0.0.1:{ports.pop()}" for name in gateways}
    for name, identity in identities.items():
        identity.save(directory / f"{name}.pem")
        settings[name] |= {
            "NETWORK_KEY": network_key,
            "REGISTRY_KEY_FILE": str(directory / "registry.pem"),
            "IDENTITY_FILE": str(directory / f"{name}.pem"),
            "GOSSIP_ADDRESS": addresses[name],
            "PEERCORE_BOOTSTRAP_PEERS": ",".join(f"{identities[seed].peer_id}@{addresses[seed]}" for seed in gateways),
        }
    return settings


@contextmanager
def running(command: list[str], environment: dict[str, str], directory: Path) -> Iterator[None]:
    """Run a server while the context lasts."""
    with subprocess.Popen(command, cwd=directory, env=os.environ | environment, stdout=subprocess.DEVNULL) as process:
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
        settings = configure(directory, ["gateway"], AGENTS, free_ports(5))
        stack.enter_context(running(GATEWAY_COMMAND, settings["gateway"], directory))
        client = httpx.Client(base_url=settings["gateway"]["URL"], headers={"X-Tenant": "acme"}, trust_env=False)
        stack.enter_context(client)

        def submit(text: str) -> Any:
            return client.post("/jobs", json={"kind": "upper", "text": text}).raise_for_status().json()

        first_job = f"/jobs/{submit('early')['queued']}"
        print("without agents, a job is", client.get(first_job).json()["status"])
        for name in AGENTS:
            stack.enter_context(running(AGENT_COMMAND, settings[name], directory))
        while (job := client.get(first_job).json())["status"] == "pending":
            time.sleep(0.1)
        print("with agents, it is", job["status"], "with the result", job["result"]["text"])
        print("the next job gets its reply:", submit("hello")["text"])
        with ThreadPoolExecutor(30) as threads:
            agents = {reply["agent"] for reply in threads.map(submit, ["burst"] * 30)}
        print("a burst of 30 jobs goes to", ", ".join(sorted(agents)))

        chat = {"model": "shouter", "messages": [{"role": "user", "content": "one by one"}], "stream": True}
        with client.stream("POST", "/v1/chat/completions", json=chat) as response:
            chunks = [json.loads(line.removeprefix("data:")) for line in response.iter_lines() if "{" in line]
        print("a chat streams", [chunk["choices"][0]["delta"]["content"] for chunk in chunks])


if __name__ == "__main__":
    main()
