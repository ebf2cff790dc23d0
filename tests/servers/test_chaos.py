"""The server that goes wrong at random, as aiohttp sees it."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from itertools import count

import aiohttp
import pytest

from tests.servers import chaos


async def ask(url: str, requests: int, timeout_s: float) -> Counter[str]:
    """What became of so many requests, 20 at a time."""
    seen: Counter[str] = Counter()
    tokens = count()
    limits = aiohttp.ClientTimeout(total=timeout_s)

    async def caller(session: aiohttp.ClientSession) -> None:
        while (token := next(tokens)) < requests:
            try:
                async with session.post(f"{url}/t{token}", data=b"t%d." % token * (token % 30)) as response:
                    seen[str(response.status)] += 1
                    if response.status == 200:
                        seen["right"] += (await response.json()) == {"token": f"t{token}"}
            except (TimeoutError, aiohttp.ClientError, json.JSONDecodeError) as error:
                seen[type(error).__name__] += 1

    async with aiohttp.ClientSession(timeout=limits) as session:
        await asyncio.gather(*(caller(session) for _ in range(20)))
    return seen


async def test_without_a_share_of_faults_all_is_well() -> None:
    with chaos.running(1, 0.0) as url:
        assert await ask(url, 300, 10) == {"200": 300, "right": 300}


@pytest.mark.slow
async def test_everything_goes_wrong_now_and_then() -> None:
    with chaos.running(2, 1.0) as url:
        seen = await ask(url, 400, 1.0)
    assert {"200", "right", "503", "TimeoutError", "ServerDisconnectedError"} <= seen.keys()


async def test_a_body_that_belongs_to_another_request_is_noticed() -> None:
    with chaos.running(1, 0.0) as url:
        async with aiohttp.ClientSession() as session, session.post(f"{url}/t1", data=b"t2") as response:
            assert await response.json() == {"token": "of another body"}


def test_the_end_does_not_wait_for_clients() -> None:
    with chaos.running(3, 0.5) as url:
        assert url.startswith("http://127.0.0.1:")


def test_a_server_that_fails_says_so() -> None:
    def visit() -> None:
        with chaos.running("no number", 0.5):  # type: ignore[arg-type]
            pass

    with pytest.raises(RuntimeError, match="no number"):
        visit()
