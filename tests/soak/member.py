"""An agent's part in the mesh: its callable agents, one group of all, topics, and the mailbox or a client of it."""

from __future__ import annotations

import asyncio
import itertools
import os
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from peercore.groups import Group, GroupError, Groups
from peercore.mailbox import Mailbox, MailboxClient, MailboxError
from peercore.node.errors import NodeError
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.topics import Topics
from tests.soak.journal import WRONG, tell
from tests.soak.roles import NAMES, OWNER, POST

if TYPE_CHECKING:
    from tests.soak.agent import Agent


class Member:
    """The protocols of the mesh on an agent's node. mail: its client, once that has registered."""

    def __init__(self, agent: Agent) -> None:
        self._agent, self._task = agent, agent.task
        self._disk = Path(agent.task.disk)
        self._last: dict[tuple[str, str, str], int] = {}
        self._beats = itertools.count()
        self._state: list[int] = []
        self.groups = Groups(agent.node, directory=self._disk / "groups")
        self.groups.on_message(self._hear_group)
        self.topics = Topics(agent.node)
        self.mail: MailboxClient | None = None
        agent.calls.register_agent("function", self._hear_call)
        agent.calls.register_agent("server", [sys.executable, "-m", "tests.soak.tool", f"/proc/{os.getpid()}/fd/1"])

    @property
    def team(self) -> Group:
        """The group of all agents."""
        (team,) = self.groups.all()
        return team

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the protocols on the agent's node, which runs already."""
        agent = self._agent
        async with self.groups, self.topics, AsyncExitStack() as stack:
            await self.topics.subscribe(f"talk/{self._task.name}", self._hear_topic, qos=1)
            if self._task.name == POST:
                queue = PersistentOfflineQueue(str(self._disk / "mail.db"), clock=agent.clock)
                await stack.enter_async_context(queue)
                await stack.enter_async_context(Mailbox(agent.node, queue, map(agent.id_of, self._task.peers)))
            else:
                fetching = asyncio.create_task(self._fetch_mail())
                stack.push_async_callback(asyncio.wait, [fetching])
                stack.callback(fetching.cancel)
            yield

    async def _fetch_mail(self) -> None:
        client = MailboxClient(self._agent.node, self._agent.id_of(POST), directory=self._disk / "mail")
        while True:
            with suppress(NodeError, MailboxError, TimeoutError):  # the mailbox is down, or its disk is full
                async with client:
                    self.mail = client
                    await asyncio.Future()
            await asyncio.sleep(0.5)

    async def meet(self) -> None:
        """Return when this agent is in the group and the overlay, and has registered at the mailbox."""
        if self._task.name == OWNER:
            await self.groups.create("team", members=list(map(self._agent.id_of, self._task.peers)))
        await self.keep_up()
        while not self.groups.all() or len(await self._states()) < len(NAMES):
            await asyncio.sleep(0.1)
        while self.mail is None and self._task.name != POST:
            await asyncio.sleep(0.1)

    async def keep_up(self) -> None:
        """Replace this agent's retained value. The owner also changes a role, so that the group's history grows."""
        beat = next(self._beats)
        self._state = [self._task.life, beat]
        await self.topics.publish(f"state/{self._task.name}", self._state, qos=1, retain=True)
        if self._task.name == OWNER:
            peers = [*self._task.peers]
            peer_id = self._agent.id_of(peers[beat % len(peers)])
            role = "admin" if (before := self.team.members[peer_id]) == "member" else "member"
            try:
                await self.team.add(peer_id, role=role)
            except GroupError:
                if self.team.members[peer_id] != before:
                    tell(WRONG, "group", "-", "a change of a role has raised, and has happened")

    async def look(self) -> dict[str, Any]:
        """Return what all agents have to agree on."""
        states = await self._states()
        return {
            "members": [dict(team.members) for team in self.groups.all()],
            "retained": states,
            "own_state_holds": states.get(self._task.name) == self._state,
        }

    async def _states(self) -> dict[str, Any]:
        """Return the retained values as a new subscriber gets them."""
        found: dict[str, Any] = {}
        subscription = await self.topics.subscribe("state/+", lambda each: found.update({each.topic[6:]: each.payload}))
        await asyncio.sleep(0.05)
        await subscription.cancel()
        return found

    # -- what arrives

    async def _hear_call(self, _: str, params: dict[str, Any]) -> dict[str, str]:
        return {"id": self._agent.hear(params["arguments"])}

    def _hear_group(self, message: Any) -> None:
        self._check_order(message.payload)
        self._agent.hear(message.payload, f">{self._task.name}")

    def _hear_topic(self, message: Any) -> None:
        self._check_order(message.payload)
        self._agent.hear(message.payload)

    def _check_order(self, message: dict[str, Any]) -> None:
        sender, life, number = message["id"].split(".")
        key = message["way"], sender, life
        if int(number) < self._last.get(key, 0):
            tell(WRONG, message["way"], message["id"], f"arrived after number {self._last[key]}")
        self._last[key] = int(number)
