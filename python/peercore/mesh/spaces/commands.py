"""How a command acts on a folder's spaces: through the running member, or else on the folder itself."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from peercore.base import clock
from peercore.base.waiting import is_set_within
from peercore.groups.errors import NotPermitted
from peercore.mesh.member_list import MemberList
from peercore.mesh.spaces.space import Space, Spaces
from peercore.mesh.spaces.state import Change
from peercore.mesh.spaces.tools import Json, Tools, first_page, keys_of, look_up
from peercore.node.errors import NodeClosed, NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol

_REQUEST_TYPE = "peercore.spaces.command.1"
_POLL_S = 0.25
_TIMEOUT_S = 60.0


class _Watch:
    """The keys that one command has yet to hear of. At first these are all."""

    def __init__(self, space: Space) -> None:
        self.space = space
        self.asked_at = clock.monotonic()
        self._has_news = asyncio.Event()
        keys = ((name, key) for name in space.names() for key in keys_of(space, name))
        self._authors: dict[tuple[str, str], str | None] = dict.fromkeys(keys)
        space.on_change(self.on_change)

    def on_change(self, change: Change) -> None:
        self._authors[change.name, change.key or ""] = change.author
        self._has_news.set()

    async def take(self) -> Json:
        self.asked_at = clock.monotonic()
        if not self._authors:
            self._has_news.clear()
            await is_set_within(self._has_news, _POLL_S)
        kinds = self.space.names()
        changes = first_page(self._pop(kinds.get(name), name, key) for name, key in list(self._authors))
        return {"changes": changes, "has_more": bool(self._authors)}

    def _pop(self, kind: str | None, name: str, key: str) -> Json:
        now = look_up(self.space, kind, name, key)
        author = self._authors.pop((name, key))
        return {"name": name, "key": key, "value": now["value"], "deleted": not now["found"], "author": author}


class CommandServer(Protocol):
    """Runs the operations of this member's own commands: the `Tools`, "exists", "sync" and "watch"."""

    def __init__(self, node: Node, members: MemberList, spaces: Spaces) -> None:
        super().__init__(node)
        self._members = members
        self._spaces = spaces
        self._watches: dict[str, _Watch] = {}
        self.claim(_REQUEST_TYPE, self._on_request)

    def on_stop(self) -> None:
        """Forget the watches, whose spaces are closing."""
        self._watches.clear()

    async def run(self, peer_id: str, name: str, members: list[str] | None, operation: str, arguments: Json) -> Any:
        """Return the result of an operation."""
        if operation == "exists":
            return await self._spaces.exists(name, members)
        space = await self._spaces.open_for_command(name, members)
        if operation in Tools.NAMES:
            return await getattr(Tools(space), operation)(**arguments)
        if operation == "sync":
            return await self._sync(space, arguments.get("has_written", False))
        if operation != "watch":
            raise ValueError(f"the running member does not know the operation {operation!r:.50}")
        # A command that has lost a response asks for everything again.
        if is_new := peer_id not in self._watches or arguments["again"]:
            self._end_watch(peer_id)
            self._watches[peer_id] = _Watch(space)
            self.spawn(self._expire(peer_id, self._watches[peer_id]))
        space._replica.check_member()
        return {**await self._watches[peer_id].take(), "is_new": is_new}

    async def _sync(self, space: Space, has_written: bool) -> str | None:
        """Return what the command should warn of, if anything."""
        try:
            reached = await space.sync()
        except NotPermitted:
            raise
        except OSError as error:  # another member's full disk must not fail the command
            return f"Not all reachable members are up to date: {error}"
        own = self._members.own
        if has_written and not reached:
            return (
                f"The change is stored only at {own.name!r}, because no other reachable member has opened the space "
                f"{space.name!r}. Other members can fetch it only while {own.name!r} is running."
            )
        return None

    async def _on_request(self, message: Message) -> list[Any]:
        if self._members.acting(message.sender) is not self._members.own:
            return ["refused", "only a member's own commands act for it"]
        try:
            return ["result", await self.run(message.sender, *message.payload[:4])]
        except NodeClosed:
            return ["stopping", None]
        except (ValueError, TypeError, OSError, NotPermitted) as error:
            return ["refused", str(error)]

    async def _expire(self, peer_id: str, watch: _Watch) -> None:
        while self._watches.get(peer_id) is watch:
            if clock.monotonic() > watch.asked_at + _TIMEOUT_S:
                self._end_watch(peer_id)
            await asyncio.sleep(_TIMEOUT_S)

    def _end_watch(self, peer_id: str) -> None:
        if watch := self._watches.pop(peer_id, None):
            watch.space.off_change(watch.on_change)


class CommandClient(Protocol):
    """A command's side. While it keeps the folder's spaces itself, it hands them to any process that waits."""

    def __init__(self, node: Node, members: MemberList, spaces: Spaces) -> None:
        super().__init__(node)
        self._members = members
        self._spaces = spaces
        self._server = CommandServer(node, members, spaces)
        self._using = asyncio.Lock()

    async def stop(self) -> None:
        """Release the folder."""
        await super().stop()
        await self._release()

    async def ask(self, name: str, members: list[str] | None, operation: str, /, **arguments: Any) -> Any:
        """Return the result of an operation on a space. Raises OSError, ValueError or NotPermitted."""
        end = clock.monotonic() + _TIMEOUT_S
        arguments |= {"again": False} if operation == "watch" else {}
        request = name, members, operation, arguments
        async with self._using:
            while clock.monotonic() < end:
                if self._members.own.is_removed:
                    raise NotPermitted("this member was removed from the mesh")
                if await self._acquire():
                    return await self._server.run(self.node.peer_id, *request)
                if self._members.own.is_living:
                    outcome, value, *_ = await self._ask_member(request)
                    if outcome == "result":
                        return value
                    if outcome == "refused":
                        raise OSError(value)
                    arguments |= {"again": True} if operation == "watch" else {}
                    await asyncio.sleep(_POLL_S)
        raise ConnectionError(f"another process keeps the spaces in {self._spaces.lock.folder}, and cannot be reached")

    async def _ask_member(self, request: tuple[Any, ...]) -> Any:
        timeout = None if request[2] == "sync" else _TIMEOUT_S
        try:
            return await self.node.request(self._members.own.peer_id, _REQUEST_TYPE, request, timeout=timeout)
        except (NodeError, asyncio.TimeoutError) as error:
            if request[2] == "append":  # all else is safe to repeat
                raise ConnectionError(f"the running member may or may not have stored the event: {error}") from None
            return "lost", None

    async def _acquire(self) -> bool:
        if not self._spaces.running:
            with suppress(BlockingIOError):
                await self._spaces.lock.acquire(0 if self._members.own.is_living else _POLL_S)
                await self._spaces.start()
                await self._server.start()
                self.spawn(self._hand_over())
        return self._spaces.running

    async def _hand_over(self) -> None:
        await asyncio.sleep(2 * _POLL_S)  # most commands are done by then
        while not self._spaces.lock.has_waiters():  # noqa: ASYNC110  # a file lock has no event
            await asyncio.sleep(_POLL_S)
        async with self._using:
            await self._release()
            await asyncio.sleep(_POLL_S)  # so that the waiter gets the lock

    async def _release(self) -> None:
        await self._server.stop()
        if self._spaces.running:
            await self._spaces.stop()
