"""Drills for groups: the ends of tokens, changes that cross, copies, and the limits."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from typing import TYPE_CHECKING

from peercore.groups import BacklogFull, GroupError, InvalidToken
from tests.sim.mesh.judge.faults import FULL_DISK, KILL, STOP
from tests.sim.mesh.judge.group_lists import ADMIN, MEMBER, OWNER, VIEWER, Change, Chat, Token
from tests.sim.mesh.judge.groups import Message
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.records import Operation, Script
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.drills import MAX_TEAM, away, cast

if TYPE_CHECKING:
    from tests.sim.mesh.program.groups import Groups

_BACKLOG_BYTES, _LENGTH, _FITTING, _ROOM_TIMEOUT_S = 100_000, 30_000, 3, 10.0


class GroupDrills:
    """Each has a new group of three members, which no other work uses. The usual rules judge it too."""

    _chat: Chat

    def __init__(self, groups: Groups) -> None:
        self._groups, self._program, self._dice = groups, groups.program, groups.dice

    async def run(self) -> None:
        drills = [self._end_tokens, self._try_roles, self._fill_the_backlog]
        if self._program.plan.faults:
            drills += [self._cross, self._fill_the_disk]
            drills += [self._pass_on_copies, self._restart_the_sender, self._admit_from_an_outdated_list]
        for drill in drills:
            if 3 <= len(apps := cast(self._groups)) <= MAX_TEAM and (self._dice.random() < 0.5 or drill == self._cross):
                self._chat = Chat(Step(apps[0]), apps[:3])
                self._chat.is_for_work = False
                await self._program.run_on(apps[0], self._groups.found(self._chat))
                await drill(*apps[:3])

    async def _make(self, change: Change) -> Change:
        await self._program.run_on(change.app, self._groups.make(change))
        await asyncio.sleep(1.1)  # so that the rules take no two changes for concurrent
        return change

    async def _give(self, author: App, target: App, role: str | None) -> None:
        await self._make(Change(Step(author), self._chat, target.peer_id, role))

    async def _invite(self, inviter: App, role: str = MEMBER, ttl: float = 600.0) -> Token:
        return await self._program.run_on(inviter, self._groups.make_token(Step(inviter), self._chat, role, ttl))

    async def _join(self, app: App, token: Token, *, admits: bool) -> None:
        join = await self._make(Change(Step(app), self._chat, app.peer_id, token.role, token))
        if admits:
            app.check("group-token-admits", join.after.get(app.peer_id) == token.role, join)
        else:
            app.check("group-token-ends", isinstance(join.error, InvalidToken), join)

    async def _post(self, app: App, length: int = 0, seconds: float = 0.0) -> Message:
        message = Message(Step(app), self._chat, Script(seconds), length)
        await self._program.run_on(app, self._groups.post(message))
        return message

    async def _end_tokens(self, owner: App, admin: App, guest: App) -> None:
        await self._give(owner, admin, ADMIN)
        await self._give(guest, guest, None)
        expired, revoked, orphaned = [await self._invite(admin, ttl=ttl) for ttl in (1, 600, 600)]
        await self._make(Change(Step(owner), self._chat, revoked.text, None, revoked))
        for token in (expired, revoked):
            await self._join(guest, token, admits=False)
        for role in (MEMBER, ADMIN):
            await self._give(owner, admin, role)
        await self._join(guest, orphaned, admits=False)
        await self._give(admin, admin, None)
        shared, unused = await self._invite(owner, self._dice.choice((MEMBER, ADMIN))), await self._invite(owner)
        for app in (guest, admin):
            await self._join(app, shared, admits=True)
        await self._give(admin, admin, None)
        await self._give(owner, guest, self._dice.choice((VIEWER, None)))
        await self._join(admin, shared, admits=False)
        await self._give(owner, guest, None)
        await self._join(guest, unused, admits=False)

    async def _try_roles(self, owner: App, other: App, third: App) -> None:
        await self._give(owner, owner, None)
        for role in (VIEWER, MEMBER, ADMIN):
            await self._give(owner, other, role)
            await self._post(other)
            await self._invite(other)
            for target, given in ((third, OWNER), (owner, MEMBER), (third, None)):
                await self._give(other, target, given)
        await self._post(owner)
        await self._give(owner, third, OWNER)
        await self._give(other, third, None)
        for app in (other, owner):  # their later messages still wait when one is removed and the other leaves
            for seconds in (4, 0, 0):
                await self._post(app, seconds=seconds)
        await self._give(third, other, None)
        await self._give(owner, owner, None)

    async def _cross(self, absent: App, owner: App, third: App) -> None:
        """An admin that is cut off makes a change, and an owner makes one that overrules it."""
        await self._give(absent, owner, OWNER)
        await self._give(owner, absent, ADMIN)
        attempted, target, role = self._dice.choice(((ADMIN, third, VIEWER), (None, absent, MEMBER)))
        async with away(absent):
            await self._give(absent, third, attempted)
            await self._give(owner, target, role)
        await asyncio.sleep(12)
        for app in (absent, owner, third):
            holds = self._chat.roles_at(app).get(third.peer_id) == (role if target is third else MEMBER)
            app.check("group-crossed-changes", holds, self._chat.describe(app), *self._chat.changes[-2:])

    async def _fill_the_disk(self, sender: App, *_: App) -> None:
        """The message that finds room must not bring the refused one along."""
        with self._program.faults.lasting(FULL_DISK, sender.host):
            sender.host.disk.is_full = True
            await self._post(sender, 200_000)
            sender.host.disk.is_full = False
        await self._post(sender)

    async def _pass_on_copies(self, absent: App, holder: App, sender: App) -> None:
        """The only member with copies restarts before it can pass them on."""
        program = self._program
        if not (absent.host.folder and holder.host.folder):
            return
        with ExitStack() as gone:
            with absent.host.kept_down(STOP):
                await asyncio.sleep(3)
                messages = [await self._post(sender) for _ in range(3)]
                await asyncio.sleep(1)
                gone.enter_context(sender.host.kept_down(KILL))
                how, seconds = self._dice.choice(((STOP, 0), (KILL, 6)))
                await asyncio.sleep(seconds)
                holder.host.end(how)
                await asyncio.sleep(5)
            await asyncio.sleep(40)
            program.judge.take(Finding("group-copies", each.is_handled_by(absent.peer_id), [each]) for each in messages)
        await program.until(lambda: sender.host.app.is_running, f"{sender.host} is back")
        await asyncio.sleep(20)

    async def _restart_the_sender(self, absent: App, sender: App, holder: App) -> None:
        """The member with copies is gone, so only the sender's folder still has the messages."""
        if not (absent.host.folder and sender.host.folder):
            return
        with ExitStack() as gone:
            with absent.host.kept_down(STOP):
                await asyncio.sleep(3)
                messages = [await self._post(sender) for _ in range(3)]
                await asyncio.sleep(2)
                gone.enter_context(holder.host.kept_down(STOP))
                sender.host.end(STOP)
                await asyncio.sleep(5)
            await asyncio.sleep(40)
            self._program.judge.take(
                Finding("group-arrives", each.is_handled_by(absent.peer_id), [each]) for each in messages
            )
        await self._program.until(lambda: holder.host.app.is_running, f"{holder.host} is back")
        await asyncio.sleep(20)

    async def _admit_from_an_outdated_list(self, sender: App, admin: App, guest: App) -> None:
        """The guest's admission seems to precede a message that was not for it. It must get no copy."""
        program = self._program

        async def kill_the_sender(message: Message) -> None:
            # Its next progress report would tell the admin that the guest needs no copy.
            while not message.runs:
                await asyncio.sleep(0.01)
            with sender.host.kept_down(KILL):
                await asyncio.sleep(30)

        if not sender.host.folder:
            return
        await self._give(sender, admin, ADMIN)
        await self._give(guest, guest, None)
        async with away(admin):
            await self._give(sender, admin, OWNER)
            killing = asyncio.create_task(kill_the_sender(await self._post(sender)))
            await self._give(admin, guest, MEMBER)
        await program.until(killing.done, f"{admin} has handled the message")
        await program.until(lambda: sender.host.app.is_running, f"{sender.host} is back")
        await asyncio.sleep(20)

    async def _fill_the_backlog(self, sender: App, quick: App, stuck: App) -> None:
        groups, stalled = sender.mesh.groups, self._groups.stalled
        if quick.number or stuck.number:  # a later life may have a plain handler, which cannot stall
            return
        usual = groups.max_backlog_bytes, groups.max_groups
        groups.max_backlog_bytes, groups.max_groups = _BACKLOG_BYTES, 1
        stalled |= {quick, stuck}
        oldest = [await self._post(sender, _LENGTH) for _ in range(_FITTING)]
        await self._program.run_on(sender, self._overstep(Step(sender)))
        stalled.remove(quick)
        for each in oldest:
            each.overflows.append(stuck.peer_id)
        await asyncio.sleep(3)
        newest = await self._post(sender, _LENGTH)
        has_waited = _ROOM_TIMEOUT_S <= newest.ended - newest.begun < _ROOM_TIMEOUT_S + 1
        words = [each.receipt.status[stuck.peer_id] for each in oldest]
        sender.check("group-backlog", has_waited and words == ["failed", "pending", "pending"], newest, words)
        sender.check("group-backlog", sender.has_logged("oldest messages fail", newest.begun), newest)
        stalled.remove(stuck)
        await self._program.run_on(sender, self._groups.wait(newest, None))
        groups.max_backlog_bytes, groups.max_groups = usual

    async def _overstep(self, step: Step) -> None:
        groups = step.mesh.groups
        with (send := Operation(step, "message beyond the backlog", length=_LENGTH)).attempt():
            await groups.get(self._chat.group_id).send(send.payload)
        has_waited = _ROOM_TIMEOUT_S <= send.ended - send.begun < _ROOM_TIMEOUT_S + 3
        step.app.check("group-backlog", isinstance(send.error, BacklogFull) and has_waited, send)
        with (creation := Operation(step, "group beyond the limit")).attempt():
            await groups.create(creation.id)
        step.app.check("group-limits", isinstance(creation.error, GroupError), creation)
