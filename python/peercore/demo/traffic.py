"""The act `abuse`: well-behaved and abusive clients call a rate-limited web application.

Each client has its own loopback address, and so its own token bucket. The act checks that only abusive clients are
denied, and that each client gets as many requests as its bucket allows.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from peercore.demo.app import limit_of, running
from peercore.demo.http import Connection, Response
from peercore.demo.process import Process
from peercore.demo.stage import Figures, Stage

UNMATCHED = "*"
"""The template under which the middleware counts paths that no route serves."""
_SLACK = 3
"""Requests by which a count may differ: when a check was made is known only to within a round trip."""
_LINE_S = 2.0


@dataclass
class Client:
    """One client: an address, a habit, and the tally of its requests.

    template: the route its requests belong to. rate: requests per second it tries to send. path: makes the path of its
    n-th request. forged: sends a different X-Forwarded-For every time.
    """

    name: str
    habit: str
    address: str
    template: str
    rate: float
    path: Callable[[int], str]
    well_behaved: bool
    forged: bool = False
    sent: int = 0
    admitted: int = 0
    refused: int = 0
    errors: list[str] = field(default_factory=list)
    first_sent: float = 0.0
    first_response: float = 0.0
    last_sent: float = 0.0
    last_response: float = 0.0

    async def run(self, port: int, until: float) -> None:
        """Send requests at the client's rate until the monotonic time `until`."""
        connection = Connection(self.address, port)
        start = time.monotonic()
        try:
            for number in itertools.count():
                due = start + number / self.rate
                if due >= until:
                    return
                await asyncio.sleep(due - time.monotonic())
                await self._request(connection, number)
        finally:
            await connection.close()

    async def _request(self, connection: Connection, number: int) -> None:
        headers = f"X-Forwarded-For: 203.0.113.{random.randrange(256)}\r\n" if self.forged else ""
        self.last_sent = time.monotonic()
        self.first_sent = self.first_sent or self.last_sent
        self.sent += 1
        try:
            response = await connection.get(self.path(number), headers)
        except (OSError, EOFError) as error:
            self.errors.append(f"request {number}: {error!r}")
            return
        self.last_response = time.monotonic()
        self.first_response = self.first_response or self.last_response
        self._count(number, response)

    def _count(self, number: int, response: Response) -> None:
        if response.status == 429:
            self.refused += 1
            later = response.headers.get("retry-after", "")
            if not (later.isdigit() and int(later) >= 1):
                self.errors.append(f"request {number}: rejected without a valid Retry-After")
        elif response.status == (404 if self.template == UNMATCHED else 200):
            self.admitted += 1
        else:
            self.errors.append(f"request {number}: status {response.status}")

    @property
    def allowance(self) -> tuple[int, int]:
        """Min and max requests the bucket admits while the client ran: burst + rate * time."""
        per_minute, burst = limit_of(self.template)
        low = burst + per_minute / 60.0 * max(0.0, self.last_sent - self.first_response)
        high = burst + per_minute / 60.0 * max(0.0, self.last_response - self.first_sent)
        return min(self.sent, int(low)), min(self.sent, int(high))

    def problems(self) -> list[str]:
        """Return a sentence for each failed check."""
        found = [f"{self.name}: {error}" for error in self.errors[:3]]
        low, high = self.allowance
        if self.well_behaved and self.refused:
            found.append(f"{self.name}: well-behaved, but rejected {self.refused} times")
        if not self.well_behaved and not self.refused:
            found.append(f"{self.name}: abusive, but never rejected")
        if not low - _SLACK <= self.admitted <= high + _SLACK:
            found.append(f"{self.name}: {self.admitted} requests allowed, expected {low} to {high}")
        return found

    def figures(self) -> Figures:
        """Return the current tally, for the live view; the limit is requests per minute and burst."""
        per_minute, burst = limit_of(self.template)
        return {
            "traffic": f"[{'green' if self.well_behaved else 'red'}]{self.habit}[/]",
            "limit": f"{per_minute}/m, {burst}",
            "sent": self.sent,
            "allowed": self.admitted,
            "rejected": self.refused,
            "quota": self.allowance[1] if self.sent else 0,
        }

    def as_dict(self) -> dict[str, Any]:
        """Return the tally as plain values."""
        per_minute, burst = limit_of(self.template)
        names = ("name", "habit", "address", "template", "well_behaved", "sent", "admitted", "refused")
        return {name: getattr(self, name) for name in names} | {
            "requests_per_minute": per_minute,
            "burst": burst,
            "bucket_allows": self.allowance[1],
            "problems": self.problems(),
        }


@dataclass(frozen=True)
class Traffic:
    """The outcome. log_lines: the number of lines that the server logged."""

    clients: list[Client]
    seconds: float
    log_lines: int

    def problems(self) -> list[str]:
        return [problem for client in self.clients for problem in client.problems()]

    def success(self) -> str:
        return "no well-behaved client was rejected, and abusers were held to their limits."

    def figures(self) -> Mapping[str, float]:
        return {
            "sent": sum(client.sent for client in self.clients),
            "refused": sum(client.refused for client in self.clients),
            "refused_though_well_behaved": sum(client.refused for client in self.clients if client.well_behaved),
        }

    def as_dict(self) -> dict[str, Any]:
        clients = [client.as_dict() for client in self.clients]
        return {"seconds": self.seconds, "log_lines": self.log_lines, "clients": clients}


def cast() -> list[Client]:
    """Return the clients: three well-behaved, three abusive, each with an address of its own."""
    return [
        Client("chat", "3/s /message", "127.0.1.1", "/message", 3.0, lambda n: "/message", True),
        Client("shop", "5/s /items/*", "127.0.1.2", "/items/{number}", 5.0, lambda n: f"/items/{n}", True),
        Client("member", "signs in rarely", "127.0.1.3", "/auth/token", 0.4, lambda n: "/auth/token", True),
        Client("flood", "50/s /message", "127.0.2.1", "/message", 50.0, lambda n: "/message", False),
        Client(
            "guess", "20/s fake logins", "127.0.2.2", "/auth/token", 20.0, lambda n: "/auth/token", False,
            forged=True,
        ),
        Client("scan", "60/s dead paths", "127.0.2.3", UNMATCHED, 60.0, lambda n: f"/no/{n}.php", False),
    ]  # fmt: skip


def play(stage: Stage, seconds: float) -> Traffic:
    """Run the clients against the application. Raises ProcessFailed."""
    clients = cast()
    stage.cast.update({client.name: client.figures for client in clients})
    stage.say(f"Three well-behaved and three abusive clients send requests for {seconds:g} s.")
    with running(stage) as (server, port):
        asyncio.run(_run_clients(clients, server, port, seconds, stage))
        server.check()
        result = Traffic(clients, seconds, len(server.log().splitlines()))
    refused = sum(client.refused for client in clients)
    stage.say(f"Logging is also rate-limited: {result.log_lines} lines for {refused} rejected requests.")
    return result


async def _run_clients(clients: list[Client], server: Process, port: int, seconds: float, stage: Stage) -> None:
    # Completes as soon as the application is up; the clients' time starts then.
    probe = Connection("127.0.0.1", port)
    ready = asyncio.ensure_future(probe.get("/health"))
    while not (await asyncio.wait([ready], timeout=0.2))[0]:
        server.check()
    ready.result()
    await probe.close()
    progress = asyncio.ensure_future(_print_progress(clients, stage))
    try:
        until = time.monotonic() + seconds
        await asyncio.gather(*(client.run(port, until) for client in clients))
    finally:
        progress.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await progress


async def _print_progress(clients: list[Client], stage: Stage) -> None:
    """Print progress periodically if there is no live view."""
    while not stage.watched:
        await asyncio.sleep(_LINE_S)
        now = ", ".join(f"{client.name} {client.admitted}+{client.refused}" for client in clients)
        stage.say(f"  allowed+rejected: {now}")
