"""What a member sends, drawn from a seed, and what it tells the journal about each message."""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from peercore.errors import MailboxFull, NotPermitted, RpcError
from tests.soak.journal import ACCEPTED, REFUSED, SENDING, UNSURE, WRONG, tell
from tests.soak.mesh.jobs import RETRIES
from tests.soak.mesh.ledger import NO_RIGHT
from tests.soak.mesh.seats import DATABASE, FOUNDER, GATEWAY, VISITOR, seat_of
from tests.soak.mesh.ways import CALL, EVENT, GROUP, KEYS, MAIL, SHARED, TASK, TOOL, TOPIC, WRITE, Id, way_of_jobs
from tests.soak.mesh.work import ChildWork, Work

if TYPE_CHECKING:
    from tests.soak.mesh.member import Member

Message = dict[str, str]
Outcome = tuple[object, ...]
"""A mark of the journal, and the words that go with it."""

_WEIGHTS = {CALL: 6, MAIL: 4, TOPIC: 2, GROUP: 1, WRITE: 1, EVENT: 1}
_CALL_TIMEOUT_S = 25.0
_BEAT_EVERY, _STREAM_EVERY, _LEAVE_EVERY = 40, 4, 20
_LONGEST = {CALL: 300_000, MAIL: 300_000, TOPIC: 20_000, GROUP: 20_000}
"""The longest text in a message. Mail above 256 KiB takes another path. What is stored for good stays short."""
_HELLO = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "soak", "version": "1"}}


def _text(message_id: str, length: int) -> str:
    return hashlib.shake_128(message_id.encode()).hexdigest(length // 2)


def checked(message: Message, sender: str | None = None) -> str:
    """Return the id of a message that has arrived, and report it if it is damaged or under another's name."""
    message_id = message["id"]
    if sender and seat_of(sender).name == VISITOR:
        sender = VISITOR  # its name has a suffix while an earlier life is still listed
    if message["text"] != _text(message_id, len(message["text"])) or sender not in (None, Id.read(message_id).sender):
        tell(WRONG, "message", message_id, f"is damaged, or not from {sender}")
    return message_id


def items_of(message_id: str) -> list[str]:
    """Return what a stream yields. An item above 60 kB takes another path, on which small ones overtake it."""
    dice = random.Random(message_id)
    lengths = [dice.choices((10, 1000, 70_000), (20, 4, 1))[0] for _ in range(dice.randrange(16))]
    return [_text(f"{message_id} {number}", length) for number, length in enumerate(lengths)]


class Traffic:
    """Sends messages at the member's pace."""

    def __init__(self, member: Member) -> None:
        self._member, self._mesh, self._part = member, member.mesh, member.part
        self._dice = random.Random(f"{self._part.seed} {self._part.name} {self._part.life}")
        self._numbers = itertools.count()
        self._weights = _WEIGHTS | {way_of_jobs(self._part.name): 2}
        if self._part.name == VISITOR:
            self._weights = {CALL: 3, MAIL: 3, TOPIC: 1}
        elif self._part.name == GATEWAY:
            self._weights[TOOL] = 5
        self._ways: dict[str, Callable[[str, Message], Awaitable[Outcome]]] = {
            CALL: self._call,
            TOOL: self._tool,
            MAIL: self._mail,
            TOPIC: self._topic,
            GROUP: self._group,
            WRITE: self._write,
            EVENT: self._event,
            TASK: self._task,
            SHARED: self._shared_task,
        }
        self._last_job: Any = None

    @asynccontextmanager
    async def gateway(self) -> AsyncIterator[None]:
        """Serve the gateway on this host's loopback, and be its client."""
        from tests.support.gateways import serving  # only one member pays for importing these

        async with serving(self._mesh) as self._http:
            yield

    async def run(self) -> None:
        """Send until it is cancelled; then let what is under way end."""
        dice, part = self._dice, self._part
        stores = {TASK: part.name, SHARED: DATABASE}
        under_way: set[asyncio.Task[None]] = set()
        try:
            while True:
                await asyncio.sleep(dice.expovariate(part.pace))
                (way,) = dice.choices([*self._weights], [*self._weights.values()])
                peers = self._peers()
                if not peers or (way == GROUP and not self._mesh.groups.all()):
                    continue
                message_id = f"{part.name}.{part.life}.{(number := next(self._numbers))}"
                length = int(_LONGEST.get(way, 100) ** dice.random() ** 2)
                to = dice.choice(peers) if way in (CALL, TOOL, MAIL) else stores.get(way, "*")
                each = asyncio.create_task(self._send(way, to, {"id": message_id, "text": _text(message_id, length)}))
                under_way.add(each)
                each.add_done_callback(under_way.discard)
                if number % _BEAT_EVERY == 0 and part.name != VISITOR:
                    try:
                        await self._member.beat()
                    except NotPermitted:
                        assert self._mesh.is_removed
        finally:
            if under_way:
                await asyncio.wait(under_way)

    async def submit(self, count: int) -> None:
        """Submit so many shared tasks at once."""
        ids = [f"{self._part.name}.{self._part.life}.{next(self._numbers)}" for _ in range(count)]
        await asyncio.gather(*(self._send(SHARED, DATABASE, {"id": each}) for each in ids))

    def _peers(self) -> list[str]:
        return [name for name in self._mesh.members if name != self._part.name and seat_of(name).name != VISITOR]

    async def _send(self, way: str, to: str, message: Message) -> None:
        tell(SENDING, way, message["id"], time.monotonic(), to)
        must_raise = self._mesh.is_removed and way in (MAIL, TOPIC, GROUP, WRITE, EVENT, TASK)
        try:
            mark, *words = await self._ways[way](to, message)
        except Exception as error:
            mark, words = UNSURE, [repr(error)]
            if not self._mesh.is_removed and to in (*self._mesh.members, "*", DATABASE):
                tell(WRONG, way, message["id"], f"to {to}: unexpected {error!r}")
        if must_raise and mark == ACCEPTED:
            tell(WRONG, way, message["id"], "was accepted, though its sender knew of its own removal")
        tell(mark, way, message["id"], time.monotonic(), *words)

    async def _call(self, to: str, message: Message) -> Outcome:
        """Now and then it tries the agent that only the founder may call. Some calls are streams."""
        agent = "vault" if self._dice.random() < 0.05 else "echo"
        may = agent == "echo" or self._part.name == FOUNDER
        try:
            if Id.read(message["id"]).number % _STREAM_EVERY == 0:
                result = await self._stream(f"{to}:{agent}-stream", message)
            else:
                result = await self._mesh.call(f"{to}:{agent}", "echo", message, timeout=_CALL_TIMEOUT_S)
        except RpcError as error:
            return _failure(error.as_json()) if may else (REFUSED, NO_RIGHT)
        assert may, "the call was allowed"
        assert result == message["id"], result
        return (ACCEPTED,)

    async def _stream(self, target: str, message: Message) -> str:
        """The items come once and in order, and only an error may keep any back. Now and then it leaves the loop."""
        message_id, count = message["id"], 0
        expected = items_of(message_id)
        async for item in self._mesh.stream(target, "echo", message, timeout=_CALL_TIMEOUT_S):
            if [item] != expected[count : count + 1]:
                tell(WRONG, "stream", message_id, f"has a wrong item at {count}")
            count += 1
            if Id.read(message_id).number % _LEAVE_EVERY == 0:
                return message_id
        if count != len(expected):
            tell(WRONG, "stream", message_id, f"has ended without an error after {count} of {len(expected)} items")
        return message_id

    async def _tool(self, to: str, message: Message) -> Outcome:
        """One MCP session, with the agent itself or with the catalog of the whole mesh."""
        path, tool = self._dice.choice([(f"/mcp/{to}/{to}-tools", "talk"), ("/mcp", f"{to}-tools_talk")])
        try:
            return await self._session(path, tool, message)
        except TimeoutError:
            return UNSURE, path, "timed out"

    async def _session(self, path: str, tool: str, message: Message) -> Outcome:
        """Only the tool's call times out. An abandoned session would keep its server's process for half an hour."""
        headers = {"Accept": "application/json"}

        async def post(**request: Any) -> Any:
            return await self._http.post(path, json={"jsonrpc": "2.0", **request}, headers=headers, timeout=None)

        greeting = await post(id=1, method="initialize", params=_HELLO)
        if "mcp-session-id" not in greeting.headers:
            return REFUSED, path, greeting.status_code, greeting.text
        headers["Mcp-Session-Id"] = greeting.headers["mcp-session-id"]
        try:
            await post(method="notifications/initialized")
            call = post(id=2, method="tools/call", params={"name": tool, "arguments": message})
            response = await asyncio.wait_for(call, _CALL_TIMEOUT_S)
        finally:
            await self._http.delete(path, headers=headers, timeout=None)
        if response.status_code != 200 or "json" not in response.headers["content-type"]:
            return UNSURE, path, response.status_code, response.text
        if "error" in (body := response.json()):
            return *_failure(body["error"]), path
        assert body["result"]["id"] == message["id"], body
        return (ACCEPTED,)

    async def _mail(self, to: str, message: Message) -> Outcome:
        try:
            await self._mesh.send(to, MAIL, message)
        except (ConnectionError, MailboxFull) as error:
            if self._part.folder:
                raise
            return UNSURE, repr(error)  # without a folder, it depends on the receiver or a hub
        return (ACCEPTED,)

    async def _topic(self, _: str, message: Message) -> Outcome:
        return (ACCEPTED,) if await self._mesh.topics.publish("talk", message, qos=1) else (UNSURE,)

    async def _group(self, _: str, message: Message) -> Outcome:
        (team,), members = self._mesh.groups.all(), self._mesh.members
        before = team.members.keys() - {self._mesh.node.peer_id}
        await team.send(message)
        return ACCEPTED, *(members[each].name for each in before & team.members.keys() if each in members)

    async def _write(self, _: str, message: Message) -> Outcome:
        """Write to keys of its own, where the ledger knows the right value, and to some that all members fight over."""
        space, dice = self._member.space, self._dice
        space.map("latest")[Id.read(message["id"]).key] = message["id"]
        space.counter(self._part.name).add()
        space.map("contested")[str(dice.randrange(KEYS))] = message["id"]
        space.map("contested").pop(str(dice.randrange(KEYS)), None)
        space.set("flags").add(str(dice.randrange(KEYS)))
        space.set("flags").discard(str(dice.randrange(KEYS)))
        await space.flush()
        return (ACCEPTED,)

    async def _event(self, _: str, message: Message) -> Outcome:
        await self._member.space.append("note", message)
        return (ACCEPTED,)

    async def _task(self, _: str, message: Message) -> Outcome:
        dice = self._dice
        after = [self._last_job] if self._last_job and dice.random() < 0.2 else []
        work = Work(8 * dice.random() ** 2, stumbles=dice.random() < 0.1)
        if dice.random() < 0.15:
            work = ChildWork(work.seconds, stumbles=dice.random() < 0.2, is_doomed=dice.random() < 0.1)
        # Left to itself, a member with a free slot runs its own jobs. The founder is there for good, and can take any.
        others = [name for name in self._mesh.members if name != self._mesh.name]
        where = others if FOUNDER in others and dice.random() < 0.7 else None
        job = await self._mesh.tasks.submit(work, id=message["id"], retries=RETRIES, after=after, where=where)
        if not work.is_doomed:  # the jobs after it would fail with its error
            self._last_job = job
        return (ACCEPTED,)

    async def _shared_task(self, to: str, message: Message) -> Outcome:
        try:
            return await asyncio.wait_for(self._task(to, message), _CALL_TIMEOUT_S)
        except (TimeoutError, OSError) as error:
            return UNSURE, repr(error)


def _failure(error: dict[str, Any]) -> Outcome:
    return REFUSED if error.get("data") == {"may_have_run": False} else UNSURE, error["message"]
