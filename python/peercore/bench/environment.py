"""Describes the machine and the software versions, which every report includes because its results depend on them."""

from __future__ import annotations

import importlib
import os
import platform
import sqlite3
import sys
import sysconfig
from datetime import UTC, datetime
from importlib.metadata import PackageNotFoundError
from importlib.metadata import version as distribution_version
from typing import Any

from peercore.base.platform import machine

PACKAGES = (
    "fastapi",
    "starlette",
    "uvicorn",
    "anyio",
    "aiolimiter",
    "rust-py-rate-limit",
    "persist-queue",
    "celery",
    "dramatiq",
    "dbos",
    "aiosqlite",
    "litequeue",
    "localqueue",
    "aiohttp",
    "aiosonic",
    "wreq",
    "pyreqwest",
    "orjson",
    "cbor2",
    "msgspec",
    "uvloop",
    "picows",
    "websockets",
    "eclipse-zenoh",
    "nats-py",
    "slim-bindings",
    "limits",
    "asyncpg",
    "aiomqtt",
    "kademlia",
    "mcp",
    "cryptography",
)


def describe(opponent: str) -> dict[str, Any]:
    """Return the circumstances of a run as plain data; `opponent` says what the native side is compared with."""
    core: Any = importlib.import_module("peercore._core")
    return {
        "date": datetime.now(UTC).isoformat(timespec="seconds"),
        "opponent": opponent,
        "python": platform.python_version(),
        "python_build": python_build(),
        "python_executable": sys.executable,
        "native": dict(core.build_info()),
        "experimental": machine.EXPERIMENTAL,
        "sqlite": sqlite3.sqlite_version,
        "packages": {name: version_of(name) for name in PACKAGES},
        "cpu": machine.cpu_model() or platform.processor() or platform.machine(),
        "cpus": os.cpu_count(),
        "load": round(os.getloadavg()[0], 2),
        "system": platform.platform(),
    }


def version_of(distribution: str) -> str | None:
    """Return the installed version of `distribution`, or None."""
    try:
        return distribution_version(distribution)
    except PackageNotFoundError:
        return None


def python_build() -> str:
    """Say how the interpreter was built: one without PGO is slower and flatters native code."""
    if sys.base_prefix == "/usr":
        return (
            "the distribution's build"  # Debian's and Fedora's are optimised; their sysconfig describes another build
        )
    options = sysconfig.get_config_var("CONFIG_ARGS") or ""
    parts = ["optimised (PGO)" if "--enable-optimizations" in options else "not optimised (no PGO)"]
    if "--with-lto" in options:
        parts.append("LTO")
    return ", ".join(parts)
