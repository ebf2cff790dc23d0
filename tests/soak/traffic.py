"""What an agent says to the others: at random, over every way that there is, and given up now and then."""

from __future__ import annotations

import asyncio
import itertools
import random
import sqlite3
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.groups import GroupError
from peercore.mailbox import MailboxFull, UnknownRecipient
from peercore.node.errors import NodeError, SendQueueFull, TooFewRelays, UnknownPeer
from peercore.pool.errors import ClientError
from peercore.pool.refusals import CircuitBreakerOpenError
from tests.soak.journal import ACCEPTED, REFUSED, SENDING, UNSURE, WRONG, tell
from tests.soak.roles import MORTAL, POST

if TYPE_CHECKING:
    from tests.soak.agent import Agent

TALK = "talk"
"""Type of all messages."""
_CANCELLED = 0.04
_HASTE_S = 0.01
_LONGEST = 30_000
_MOST_AT_ONCE = 300
_NOT_TAKEN = (SendQueueFull, UnknownPeer, TooFewRelays)
_LIMITED, _OK = 429, 200

Way = Callable[[str, dict[str, Any]], Awaitable[str]]
"""Sends a message to the peer of that name; returns what the sender knows then, as the journal has it."""


def padding(message_id: str, length: int) -> str:
    """Text that belongs to no other message."""
    return (message_id * (length // len(message_id) + 1))[:length]


class Traffic:
    """Sends messages at the agent's pace until it is told to stop."""

    def __init__(self, agent: Agent, seed: str) -> None:
        self._agent = agent
        self._dice = random.Random(seed)
        self._numbers = itertools.count()
        self._under_way: set[asyncio.Task[None]] = set()
        self._ways: dict[str, Way] = {
            "link": self._link,
            "request": self._request,
            "queue": self._queue,
            "hops": self._hops,
            "onion": self._onion,
            "http": self._http,
            "call": partial(self._call, "function"),
            "tool": partial(self._call, "server"),
            "group": self._group,
            "topic": self._topic,
            "mail": self._mail,
        }

    async def run(self) -> None:
        """Send until it is cancelled; then let what is under way end."""
        dice, task = self._dice, self._agent.task
        try:
            while True:
                await asyncio.sleep(dice.expovariate(task.pace))
                way, peer = dice.choice(task.ways), dice.choice([*task.peers])
                if len(self._under_way) < _MOST_AT_ONCE and self._leads_to(way, peer):
                    message_id = f"{task.name}.{task.life}.{next(self._numbers)}"
                    length = int(_LONGEST ** dice.random())
                    haste = dice.uniform(0, _HASTE_S) if dice.random() < _CANCELLED else None
                    sending = self._send(way, peer, message_id, length, haste)
                    each = asyncio.create_task(sending)
                    self._under_way.add(each)
                    each.add_done_callback(self._under_way.discard)
        finally:
            if self._under_way:
                await asyncio.wait(self._under_way)

    def _leads_to(self, way: str, peer: str) -> bool:
        if way == "mail":
            return peer != POST and self._agent.member.mail is not None
        return way != "topic" or peer not in MORTAL

    async def _send(self, way: str, peer: str, message_id: str, length: int, haste: float | None) -> None:
        """haste: seconds after which the call is cancelled."""
        peers = self._agent.task.peers
        copies = {f"{message_id}>{name}": name for name in peers} if way == "group" else {message_id: peer}
        for copy, recipient in copies.items():
            tell(SENDING, way, copy, recipient)
        message = {"way": way, "id": message_id, "text": padding(message_id, length)}
        call = asyncio.ensure_future(self._ways[way](peer, message))
        await asyncio.wait([call], timeout=haste)
        call.cancel()
        await asyncio.wait([call])
        if call.cancelled():
            told = await self._after_cancelling(way, message_id)
        elif error := call.exception():
            tell(WRONG, way, message_id, f"unexpected {error!r}")
            told = UNSURE
        else:
            told = call.result()
        for copy in copies:
            tell(told, way, copy)

    async def _after_cancelling(self, way: str, message_id: str) -> str:
        """The offline queue can tell whether a message is in; the other paths cannot."""
        if way != "queue":
            return UNSURE
        try:
            return REFUSED if await self._agent.queue.find(message_id) is None else ACCEPTED
        except sqlite3.Error:
            return UNSURE

    # -- the ways

    async def _link(self, peer: str, message: dict[str, Any]) -> str:
        try:
            taken = await self._agent.node.send(self._agent.id_of(peer), TALK, message)
        except _NOT_TAKEN:
            return REFUSED
        except NodeError:
            return UNSURE
        return ACCEPTED if taken else REFUSED

    async def _request(self, peer: str, message: dict[str, Any]) -> str:
        try:
            answer = await self._agent.node.request(self._agent.id_of(peer), TALK, message)
        except _NOT_TAKEN:
            return REFUSED
        except TimeoutError, NodeError:
            return UNSURE
        return self._answered("request", message, answer)

    async def _queue(self, peer: str, message: dict[str, Any]) -> str:
        try:
            await self._agent.queue.enqueue(self._agent.task.name, peer, TALK, message, message_id=message["id"])
        except sqlite3.OperationalError:
            return REFUSED
        return ACCEPTED

    async def _hops(self, peer: str, message: dict[str, Any]) -> str:
        # A message whose confirmation is waited for is sent again when a node on its way has no way to go on.
        try:
            outcome = await self._agent.router.send_message_ex(self._agent.id_of(peer), {"type": TALK, **message})
        except sqlite3.OperationalError:
            return REFUSED
        return REFUSED if outcome.message_id is None else ACCEPTED

    async def _onion(self, peer: str, message: dict[str, Any]) -> str:
        try:
            taken = await self._agent.node.onion.send(self._agent.id_of(peer), TALK, message, hops=2)
        except _NOT_TAKEN:
            return REFUSED
        except NodeError:
            return UNSURE
        return ACCEPTED if taken else REFUSED

    async def _http(self, peer: str, message: dict[str, Any]) -> str:
        try:
            answer = await self._agent.pool.request_full(peer, "POST", f"/{TALK}", json=message)
        except CircuitBreakerOpenError:
            return REFUSED
        except TimeoutError, ClientError:
            return UNSURE
        if answer.status == _LIMITED:
            if not int(answer.headers["retry-after"]) >= 1:
                tell(WRONG, "http", message["id"], "refused without a time to come back")
            return REFUSED
        if answer.status != _OK:
            tell(WRONG, "http", message["id"], f"answered with {answer.status}")
            return UNSURE
        return self._answered("http", message, answer.json())

    async def _call(self, name: str, peer: str, message: dict[str, Any]) -> str:
        target = f"{self._agent.id_of(peer)}:{name}"
        response = await self._agent.calls.call_agent(target, "tools/call", {"name": TALK, "arguments": message})
        if "error" in response:
            return UNSURE if response["error"]["data"]["may_have_run"] else REFUSED
        return self._answered(message["way"], message, response["result"]["id"])

    async def _group(self, _: str, message: dict[str, Any]) -> str:
        try:
            await self._agent.member.team.send(message)
        except GroupError:
            return REFUSED
        return ACCEPTED

    async def _topic(self, peer: str, message: dict[str, Any]) -> str:
        confirmed = await self._agent.member.topics.publish(f"{TALK}/{peer}", message, qos=1)
        return ACCEPTED if confirmed else UNSURE

    async def _mail(self, peer: str, message: dict[str, Any]) -> str:
        assert self._agent.member.mail is not None
        try:
            await self._agent.member.mail.send(self._agent.id_of(peer), TALK, message)
        except MailboxFull, UnknownRecipient:
            return REFUSED
        except TimeoutError, NodeError:
            return UNSURE
        return ACCEPTED

    def _answered(self, way: str, message: dict[str, Any], answer: Any) -> str:
        if answer != message["id"]:
            tell(WRONG, way, message["id"], f"got the answer {answer!r}")
        return ACCEPTED
