"""An agent of the act `calls`: ``python -m peercore.demo.colleague TASK``, a process of its own; TASK is JSON: `Task`.

It serves HTTP, and calls the other agents through a connection pool until it reads a line. It prints each agent's first
response, that it has stopped calling, and, when its standard input ends, its tallies as a line of JSON.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import sys
import time
from dataclasses import asdict, dataclass, field

from peercore.demo.process import reporting
from peercore.demo.stage import Figures
from peercore.services.connection_pool import (
    CircuitBreakerOpenError,
    CircuitState,
    ConnectionPoolError,
    PooledConnectionManager,
)

RESPONDED = "{} responded"
STOPPED_CALLING = "stopped calling"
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
    """The counts of one agent's calls to another.

    - `refused` counts the calls that the circuit breaker rejected without sending them.
    - `wrong` counts the responses that came from the wrong agent.
    - `since` counts the responses since the breaker was last open, and `states` is the breaker's history.
    - `noticed_s` is the time from the last response until the breaker first opened.
    """

    answered: int = 0
    failed: int = 0
    refused: int = 0
    wrong: int = 0
    since: int = 0
    states: list[str] = field(default_factory=list)
    noticed_s: float = 0.0

    def note(self, state: str, silence_s: float) -> None:
        """Record the breaker's state, `silence_s` seconds after the last response."""
        if self.states[-1:] != [state]:
            self.states.append(state)
            if state == CircuitState.OPEN.value:
                self.since = 0
                self.noticed_s = self.noticed_s or silence_s


async def run(task: Task) -> dict[str, Tally]:
    """Call the others until a line arrives on standard input, and serve until it is closed."""
    stop = asyncio.Event()
    end = asyncio.Event()

    def listen() -> None:
        stop.set()
        if not os.read(sys.stdin.fileno(), 100):
            end.set()

    asyncio.get_running_loop().add_reader(sys.stdin, listen)
    server = await asyncio.start_server(
        lambda reader, writer: _serve(task.name, reader, writer), sock=socket.socket(fileno=task.fd)
    )
    pool = PooledConnectionManager()
    for name, port in task.ports.items():
        pool.register_peer(name, f"http://127.0.0.1:{port}", max_retries=1, recovery_timeout=RECOVERY_S)
    tallies = {name: Tally() for name in task.ports}
    async with reporting(lambda: _figures(tallies)):
        await asyncio.gather(*(_keep_calling(pool, name, tally, stop) for name, tally in tallies.items()))
        print(STOPPED_CALLING, flush=True)
        await end.wait()
    asyncio.get_running_loop().remove_reader(sys.stdin)
    await pool.stop()
    server.close()
    return tallies


def _figures(tallies: dict[str, Tally]) -> Figures:
    """Return the totals so far."""
    away = [name for name, tally in tallies.items() if tally.states[-1:] == [CircuitState.OPEN.value]]
    return {
        "succeeded": sum(tally.answered for tally in tallies.values()),
        "failed": sum(tally.failed for tally in tallies.values()),
        "rejected": sum(tally.refused for tally in tallies.values()),
        "waiting for": ", ".join(away),
    }


async def _keep_calling(pool: PooledConnectionManager, name: str, tally: Tally, stop: asyncio.Event) -> None:
    """Call one agent repeatedly."""
    from peercore.pool.errors import ClientError  # lazily: the import may take half a second

    last_response = time.monotonic()
    while not stop.is_set():
        try:
            response = await pool.get(name, "/name")
        except CircuitBreakerOpenError:
            tally.refused += 1
        except TimeoutError, ClientError, ConnectionPoolError:
            tally.failed += 1
        else:
            last_response = time.monotonic()
            if not tally.answered:
                print(RESPONDED.format(name), flush=True)
            tally.answered += 1
            tally.since += 1
            tally.wrong += response != {"name": name}
        tally.note((await pool.get_circuit_states())[name], time.monotonic() - last_response)
        await asyncio.sleep(_PAUSE_S)


async def _serve(name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Respond to every request on a connection with this agent's name."""
    body = json.dumps({"name": name}).encode()
    head = f"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n".encode()
    try:
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(head + body)
            await writer.drain()
    except OSError, EOFError:
        pass  # the client is gone
    finally:
        writer.close()


if __name__ == "__main__":
    print(json.dumps(asyncio.run(run(Task(**json.loads(sys.argv[1])))), default=asdict))
