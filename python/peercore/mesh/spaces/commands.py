"""Lets the command line use a member's spaces, whether or not that member is running.

Only the process with the `FolderLock` may open the spaces. A command's `CommandClient` first tries to take the lock,
and then runs its operations locally. If the member has the lock, the client sends them to the member's `CommandServer`
instead. The command has a node of its own for that, with a delegated key by which it *acts for* the member.
"""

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
_POLL_S = 0.25  # the interval of retries and lock checks, and the longest wait of one "watch" request
_TIMEOUT_S = 60.0  # limits an operation, and how long a watch is kept without being polled


class _Watch:
    """The changed keys that a watching command has not fetched yet. At first, all keys count as changed."""

    def __init__(self, space: Space) -> None:
        self.space = space
        self.polled_at = clock.monotonic()
        self._changed = asyncio.Event()
        keys = ((name, key) for name in space.names() for key in keys_of(space, name))
        # the last author, by collection name and key
        self._pending: dict[tuple[str, str], str | None] = dict.fromkeys(keys)
        space.on_change(self.on_change)

    def on_change(self, change: Change) -> None:
        self._pending[change.name, change.key or ""] = change.author
        self._changed.set()

    async def take(self) -> Json:
        """Return the next page of changes, after a short wait if there are none."""
        self.polled_at = clock.monotonic()
        if not self._pending:
            self._changed.clear()
            await is_set_within(self._changed, _POLL_S)
        kinds = self.space.names()
        # The generator is lazy, so only the keys that fit into the page are removed.
        changes = first_page(self._pop(kinds.get(name), name, key) for name, key in list(self._pending))
        return {"changes": changes, "has_more": bool(self._pending)}

    def _pop(self, kind: str | None, name: str, key: str) -> Json:
        """Remove a key from the pending ones, and describe its current value."""
        current = look_up(self.space, kind, name, key)
        author = self._pending.pop((name, key))
        return {"name": name, "key": key, "value": current["value"], "deleted": not current["found"], "author": author}


class CommandServer(Protocol):
    """Runs the operations of this member's own commands: the `Tools`, "exists", "sync" and "watch"."""

    def __init__(self, node: Node, members: MemberList, spaces: Spaces) -> None:
        super().__init__(node)
        self._members = members
        self._spaces = spaces
        self._watches: dict[str, _Watch] = {}  # by the command's peer id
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
        is_new = peer_id not in self._watches or arguments["again"]
        if is_new:
            self._end_watch(peer_id)
            self._watches[peer_id] = _Watch(space)
            self.spawn(self._expire(peer_id, self._watches[peer_id]))
        space._replica.check_member()
        return {**await self._watches[peer_id].take(), "is_new": is_new}

    async def _sync(self, space: Space, has_written: bool) -> str | None:
        """Sync a space, and return a warning for the command to print, if any."""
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
        """End a watch once its command has stopped polling."""
        while self._watches.get(peer_id) is watch:
            if clock.monotonic() > watch.polled_at + _TIMEOUT_S:
                self._end_watch(peer_id)
            await asyncio.sleep(_TIMEOUT_S)

    def _end_watch(self, peer_id: str) -> None:
        if watch := self._watches.pop(peer_id, None):
            watch.space.off_change(watch.on_change)


class CommandClient(Protocol):
    """Runs a command's operations. If it has taken the lock, it releases it as soon as another process waits."""

    def __init__(self, node: Node, members: MemberList, spaces: Spaces) -> None:
        super().__init__(node)
        self._members = members
        self._spaces = spaces
        self._server = CommandServer(node, members, spaces)
        self._in_use = asyncio.Lock()  # keeps the spaces from being closed during an operation

    async def stop(self) -> None:
        """Release the folder."""
        await super().stop()
        await self._release()

    async def ask(self, name: str, members: list[str] | None, operation: str, /, **arguments: Any) -> Any:
        """Return the result of an operation on a space. Raises OSError, ValueError or NotPermitted."""
        deadline = clock.monotonic() + _TIMEOUT_S
        if operation == "watch":
            arguments["again"] = False
        request = name, members, operation, arguments
        async with self._in_use:
            while clock.monotonic() < deadline:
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
                    if operation == "watch":
                        arguments["again"] = True  # `request` has the same dict
                    await asyncio.sleep(_POLL_S)
        raise ConnectionError(
            f"another process has locked the spaces in {self._spaces.lock.folder}, and cannot be reached"
        )

    async def _ask_member(self, request: tuple[Any, ...]) -> Any:
        """Return the running member's response, or the outcome "lost" if the request should be retried."""
        operation = request[2]
        timeout = None if operation == "sync" else _TIMEOUT_S
        try:
            return await self.node.request(self._members.own.peer_id, _REQUEST_TYPE, request, timeout=timeout)
        except (TimeoutError, NodeError) as error:
            if operation == "append":  # the other operations are idempotent
                raise ConnectionError(f"the running member may or may not have stored the event: {error}") from None
            return "lost", None

    async def _acquire(self) -> bool:
        """Try to take the lock and open the spaces in this process. Return whether they are open."""
        if not self._spaces.running:
            with suppress(BlockingIOError):
                await self._spaces.lock.acquire(0 if self._members.own.is_living else _POLL_S)
                await self._spaces.start()
                await self._server.start()
                self.spawn(self._release_when_wanted())
        return self._spaces.running

    async def _release_when_wanted(self) -> None:
        """Close the spaces when another process, such as the starting member, waits for the lock."""
        await asyncio.sleep(2 * _POLL_S)  # most commands are done by then
        while not self._spaces.lock.has_waiters():  # noqa: ASYNC110  # a file lock has no event
            await asyncio.sleep(_POLL_S)
        async with self._in_use:
            await self._release()
            await asyncio.sleep(_POLL_S)  # so that the waiter gets the lock

    async def _release(self) -> None:
        await self._server.stop()
        if self._spaces.running:
            await self._spaces.stop()
