"""What the two ends of the benchmark of nodes agree on."""

from __future__ import annotations

import importlib
import json
import socket
from typing import Any

NODE, STREAMS, V1_2, ZENOH, NATS = "peercore", "asyncio streams", "v1.2 over HTTP", "zenoh", "nats-py"
IROH, SLIM = "iroh", "SLIM"
SPINNING = f"{NODE}, spin_us=50"
ASK, NOTE, COUNT = "ask", "note", "count"
SINGLE = "single"
"""As NOTE, for a handler that is called for each message."""
QUERY, TOTAL = "query/echo", "query/total"
"""What zenoh's `get` asks for."""
LOOPBACK = "127.0.0.1"
BYTES = 200
"""Of each payload."""
ALPN = b"peercore-bench"
"""What connections of iroh's are for."""
_SLIM_SECRET = "known to both ends of the benchmark"


def free_port(host: str = LOOPBACK) -> int:
    """Return a port that nobody listens on, for servers that cannot be given a socket."""
    with socket.create_server((host, 0)) as free:
        port: int = free.getsockname()[1]
    return port


def zenoh_session(connect_to: int | None = None, host: str = LOOPBACK) -> tuple[Any, int]:
    """Return a session of zenoh, peer to peer over TCP, and the port that it listens on or connects to."""
    zenoh: Any = importlib.import_module("zenoh")
    config = zenoh.Config()
    config.insert_json5("mode", '"peer"')
    config.insert_json5("scouting/multicast/enabled", "false")
    if connect_to is None:
        port = free_port(host)
        config.insert_json5("listen/endpoints", json.dumps([f"tcp/{host}:{port}"]))
    else:
        port = connect_to
        config.insert_json5("listen/endpoints", "[]")
        config.insert_json5("connect/endpoints", json.dumps([f"tcp/{host}:{port}"]))
    return zenoh.open(config), port


async def iroh_endpoint() -> Any:
    """Return an endpoint of iroh's on loopback, which asks no relay and no directory for the way."""
    iroh: Any = importlib.import_module("iroh")
    options = iroh.EndpointOptions(
        preset=iroh.preset_minimal(),
        bind_addr="127.0.0.1:0",
        alpns=[ALPN],
        relay_mode=iroh.RelayMode.disabled(),
    )
    return await iroh.Endpoint.bind(options)


def slim_agent(name: str) -> tuple[Any, Any]:
    """Return this process's SLIM service, which logs errors only, and a new agent on it."""
    slim: Any = importlib.import_module("slim_bindings")
    if not slim.is_initialized():
        quiet = slim.new_tracing_config_with("error", False, False, [])
        slim.initialize_with_configs(slim.new_runtime_config(), quiet, [slim.new_service_config()])
    service = slim.get_global_service()
    return service, service.create_app_with_secret(slim.Name("peercore", "bench", name), _SLIM_SECRET)
