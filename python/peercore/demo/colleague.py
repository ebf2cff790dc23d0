"""An agent of the fourth act: ``python -m peercore.demo.colleague TASK``, a process of its own; TASK is JSON: `Task`.

It answers over HTTP, and until it is told "enough" it asks the others through a connection pool. It says when each of
them has first answered, when it asks no more, and, when its standard input ends, what came of it all, as a line of
JSON; or it is gone at any moment, by SIGKILL.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import sys
import time
from dataclasses import asdict, dataclass, field

from peercore.demo.process import telling
from peercore.demo.stage import Figures
from peercore.services.connection_pool import (
    CircuitBreakerOpenError,
    CircuitState,
    ConnectionPoolError,
    PooledConnectionManager,
)

ANSWERS, ASKS_NO_MORE = "{} answers", "asks no more"
RECOVERY_S = 0.5
"""Seconds after which a breaker that has opened lets a call through again."""
_PAUSE_S = 0.005


@dataclass(frozen=True)
class Task:
    """What an agent is to do. fd: the socket it listens on. ports: of the others, by name."""

    name: str
    fd: int
    ports: dict[str, int]


@dataclass
class Tally:
    """What an agent's calls of another one came to. refused: by its own circuit breaker, so never sent. states: of that
    breaker, each change of them. since: answers since it was open last. noticed_s: seconds without an answer until it
    opened first."""

    answered: int = 0
    failed: int = 0
    refused: int = 0
    wrong: int = 0
    since: int = 0
    states: list[str] = field(default_factory=list)
    noticed_s: float = 0.0

    def note(self, state: str, silence_s: float) -> None:
        """Look at the breaker, so many seconds after the last answer."""
        if self.states[-1:] != [state]:
            self.states.append(state)
            if state == CircuitState.OPEN.value:
                self.since = 0
                self.noticed_s = self.noticed_s or silence_s


async def live(task: Task) -> dict[str, Tally]:
    """Ask until a line comes on standard input, answer until that ends."""
    stop, end = asyncio.Event(), asyncio.Event()

    def listen() -> None:
        stop.set()
        if not os.read(sys.stdin.fileno(), 100):
            end.set()

    asyncio.get_running_loop().add_reader(sys.stdin, listen)
    server = await asyncio.start_server(
        lambda reader, writer: _answer(task.name, reader, writer), sock=socket.socket(fileno=task.fd)
    )
    pool = PooledConnectionManager()
    for name, port in task.ports.items():
        pool.register_peer(name, f"http://127.0.0.1:{port}", max_retries=1, recovery_timeout=RECOVERY_S)
    tallies = {name: Tally() for name in task.ports}
    async with telling(lambda: _figures(tallies)):
        await asyncio.gather(*(_ask(pool, name, tally, stop) for name, tally in tallies.items()))
        print(ASKS_NO_MORE, flush=True)
        await end.wait()
    asyncio.get_running_loop().remove_reader(sys.stdin)
    await pool.stop()
    server.close()
    return tallies


def _figures(tallies: dict[str, Tally]) -> Figures:
    """Return what the calls of all others came to so far."""
    away = [name for name, tally in tallies.items() if tally.states[-1:] == [CircuitState.OPEN.value]]
    return {
        "answered": sum(tally.answered for tally in tallies.values()),
        "failed": sum(tally.failed for tally in tallies.values()),
        "spared": sum(tally.refused for tally in tallies.values()),
        "waits for": ", ".join(away),
    }


async def _ask(pool: PooledConnectionManager, name: str, tally: Tally, stop: asyncio.Event) -> None:
    """Ask one of the others again and again."""
    from peercore.pool.errors import ClientError  # only now: it may take half a second

    answered = time.monotonic()
    while not stop.is_set():
        try:
            answer = await pool.get(name, "/name")
        except CircuitBreakerOpenError:
            tally.refused += 1
        except (ClientError, ConnectionPoolError, asyncio.TimeoutError):
            tally.failed += 1
        else:
            answered = time.monotonic()
            if not tally.answered:
                print(ANSWERS.format(name), flush=True)
            tally.answered += 1
            tally.since += 1
            tally.wrong += answer != {"name": name}
        tally.note((await pool.get_circuit_states())[name], time.monotonic() - answered)
        await asyncio.sleep(_PAUSE_S)


async def _answer(name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer whatever comes over one connection with this agent's name."""
    body = json.dumps({"name": name}).encode()
    head = f"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n".encode()
    try:
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(head + body)
            await writer.drain()
    except (OSError, EOFError):
        pass  # the client is gone
    finally:
        writer.close()


if __name__ == "__main__":
    print(json.dumps(asyncio.run(live(Task(**json.loads(sys.argv[1])))), default=asdict))
