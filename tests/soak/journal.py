"""What the agents say about every message, a line each, on their standard output: `MARK WAY ID [MORE]`.

It is a pipe, and a line is written at once and whole: a process that is killed has said all that it knew.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import sys

SENDING, ACCEPTED, REFUSED, UNSURE, ARRIVED = "+", "=", "-", "?", "<"
"""To begin with; what the sender was told (taken; not taken; nothing, or that it is unknown); and at the other end."""
WRONG, ANSWER = "!", ">"
"""Something that must not happen, in words; the answer to an order, in JSON."""


def tell(mark: str, *words: object) -> None:
    """Write a line."""
    line = " ".join(map(str, (mark, *words))).replace("\n", " | ").encode() + b"\n"
    while line:
        line = line[os.write(1, line) :]


async def obey(agent: object) -> None:
    """Carry out orders, `[NAME, ARGUMENT …]`, until standard input ends."""
    orders = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(orders), sys.stdin)
    while line := await orders.readline():
        name, *arguments = json.loads(line)
        result = getattr(agent, f"do_{name}")(*arguments)
        tell(ANSWER, json.dumps(await result if inspect.isawaitable(result) else result))
