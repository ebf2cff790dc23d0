"""Groups whose members talk, and change who belongs to them."""

from __future__ import annotations

import asyncio
import math
from functools import partial
from typing import TYPE_CHECKING

from peercore.groups import GroupMessage, NotPermitted, history
from tests.sim.mesh.judge.calm import Calm
from tests.sim.mesh.judge.faults import STILL, hits
from tests.sim.mesh.judge.group_lists import ADMIN, HINDRANCES, MEMBER, OWNER, ROLES, Change, Chat, Token, allows, rank
from tests.sim.mesh.judge.groups import GroupRules, Message
from tests.sim.mesh.judge.judge import is_own_doing, meets_own_stop
from tests.sim.mesh.judge.records import Invalid, Operation, Provoked, Script, now
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.drills import cast
from tests.sim.mesh.program.group_drills import GroupDrills
from tests.sim.mesh.program.subject import Subject, Work

if TYPE_CHECKING:
    from tests.sim.mesh.program.program import Program

_MAX_MEMBERS = 5
"""The cost of a change grows with the square of this."""


class Groups(Subject):
    """A run begins with two groups. One of them only grows, so nothing there excuses a lost message."""

    name, make_rules = "groups", GroupRules
    moments = "group handler", "group message sent", "group receipt", "group changed"
    rules: GroupRules

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self._tokens: list[Token] = []
        self.stalled: set[App] = set()
        if self.dice.random() < 0.4:
            history.COMPACT_AFTER = 6  # no seed could afford the thousand changes before a checkpoint

    def before_start(self, app: App) -> None:
        if not app.number or app.dice.random() < 0.7:
            self._set_handler(app)

    async def after_start(self, app: App) -> None:
        await asyncio.sleep(15 * app.dice.random())
        self._set_handler(app)

    async def prepare(self) -> None:
        await GroupDrills(self).run()
        await self.found_two()

    async def found_two(self) -> None:
        for is_steady in (True, False):
            owner, admin, *others = cast(self)[: _MAX_MEMBERS - 1]
            chat = Chat(Step(owner), [admin, *others], is_steady=is_steady)
            await self.program.run_on(owner, self.found(chat))
            await self.program.run_on(owner, self.make(Change(Step(owner), chat, admin.peer_id, ADMIN)))

    async def occupy(self, step: Step, _: App, script: Script) -> None:
        if chat := self._pick(step):
            await self.post(Message(step, chat, script))

    # -- receiving

    def _set_handler(self, app: App) -> None:
        if app not in self.rules.handler_since:
            self.rules.handler_since[app] = now()
            is_plain = app.number and app.dice.random() < 0.25
            app.mesh.groups.on_message(partial(self._note if is_plain else self._handle, app))

    def _note(self, app: App, received: GroupMessage) -> None:
        with app.running(message := self._recognize(app, received), "group handler"):
            _fail_as_scripted(app, message)

    async def _handle(self, app: App, received: GroupMessage) -> None:
        with app.running(message := self._recognize(app, received), "group handler") as run:
            await self.program.until(lambda: app not in self.stalled, f"a drill lets {app} go on")
            is_actor = app is message.actor and len(message.runs_at(app.peer_id)) == 1
            await app.perform(run, Script(message.script.seconds, message.script.pieces if is_actor else 0))
            _fail_as_scripted(app, message)

    def _recognize(self, app: App, received: GroupMessage) -> Message:
        message: Message = self.program.operation_of(received.payload)
        chat, roles = message.chat, message.chat.roles_at(app)
        app.check("group-sender", (received.group_id, received.sender) == (chat.group_id, message.sender), message)
        has_left = any(each.is_leave and each.target == message.sender for each in chat.changes)
        may_speak = has_left or rank(roles.get(message.sender)) >= rank(MEMBER)
        app.check("group-removal", roles and may_speak, app, message)
        return message

    # -- operations, which the drills use too

    async def found(self, chat: Chat) -> None:
        app = chat.app
        with chat.attempt():
            self.rules.chats.append(chat)
            group = await app.mesh.groups.create(chat.id, members=[_name_or_id(app, peer) for peer in chat.first])
            chat.group_id = group.id
            app.check("group-list", chat.changes or group.members == chat.first, chat)
        app.moment("group changed")

    async def post(self, message: Message) -> None:
        group = message.app.mesh.groups.get(message.chat.group_id)
        with message.attempt():
            message.chat.messages.append(message)
            message.receipt = await group.send(message.payload)
            message.recipients = list(message.receipt.status)
        message.after = group.members
        message.app.moment("group message sent")

    async def make(self, change: Change) -> None:
        app, chat = change.app, change.chat
        group = app.mesh.groups.get(chat.group_id)
        key = group and group._session.log._key  # no honest program could tell that a removed member still has it
        with change.attempt():
            chat.changes.append(change)
            if change.is_join:
                group = await app.mesh.groups.join(change.token.text, timeout=change.timeout)
                app.check("group-token-admits", (group.id, group.name) == (chat.group_id, chat.id), change)
            elif change.token:
                await group.revoke(change.token.text)
            elif change.is_leave:
                await group.leave()
            elif change.role:
                await group.add(_name_or_id(app, change.target), role=change.role)
            else:
                await group.remove(_name_or_id(app, change.target))
        change.after = group.members if group else {}
        if change.has_succeeded and not change.is_join:
            self._check_spread(change)
            if not change.role:
                app.check("group-new-key", group._session.log._key != key, change)
        app.moment("group changed")

    def _check_spread(self, change: Change) -> None:
        chat, present = change.chat, self.program.present()
        chat.reckon()
        is_calm = Calm(self.program.hosts, HINDRANCES).lasts(change.begun - 15, now()) and chat.ended < change.begun
        if is_calm and change.app in present and chat.unsettled(change.begun, now()) == [change]:
            for app in (each for each in present if each.peer_id in change.before | change.after):
                expected = change.after if app.peer_id in change.after else {}
                change.app.check("group-change-spreads", chat.roles_at(app) == expected, change, chat.describe(app))

    async def make_token(self, step: Step, chat: Chat, role: str, ttl: float = 86_400.0) -> Token | None:
        group, token = step.mesh.groups.get(chat.group_id), None
        with (invitation := Operation(step, f"invitation of a {role} to group {chat.id}")).attempt():
            token = Token(group.invite(role=role, ttl=ttl), chat, step.app, role, now(), ttl)
        is_allowed = allows(group.members, step.app.peer_id, "", role)
        holds = token if is_allowed else isinstance(invitation.error, NotPermitted)
        step.app.check("group-roles", holds or is_own_doing(invitation), invitation)
        return token

    async def wait(self, message: Message, timeout: float | None) -> None:
        app = message.app
        with (wait := Operation(message.step, f"wait for the receipt of {message.id}")).attempt():
            status = await message.receipt.wait(timeout)
        app.check("group-succeeds", not wait.error or is_own_doing(wait), wait)
        if wait.error:
            return
        message.chat.reckon()
        self.program.judge.take(message.judge_status(status))
        end = wait.begun + (math.inf if timeout is None else timeout)
        if "pending" in status.values():
            app.check("group-wait", wait.ended > end - 0.001 or meets_own_stop(wait), wait)
        elif {*status.values()} == {"delivered"} and Calm(self.program.hosts, HINDRANCES).lasts(wait.begun - 20, now()):
            own = (each for each in message.chat.messages if each.app is app)  # one response covers several
            end = min(end, max(wait.begun, *(run.ended for each in own for run in each.runs)) + 4)
        if not hits(app.host, STILL, wait.begun, wait.ended):
            app.check("group-wait", wait.ended < end + 0.1, wait, message)
        app.moment("group receipt")

    # -- work

    def _chats_of(self, app: App) -> list[Chat]:
        return [chat for chat in self.rules.chats_of(app) if chat.is_for_work]

    def _pick(self, step: Step, *, to_change: bool = False) -> Chat | None:
        chats = [each for each in self._chats_of(step.app) if not (to_change and each.is_steady)]
        return step.dice.choices(chats, [1 + each.is_steady for each in chats])[0] if chats else None

    @Work(3, chance=1, nests=True, lasts=True)
    async def send(self, step: Step) -> None:
        if chat := self._pick(step):
            message = Message(step, chat, Script.draw(step, 3.0), step.length(50_000))
            message.actor = step.peer()
            await self.post(message)
            if message.has_succeeded and not self.program.receiver and step.dice.random() < 0.5:
                await self.wait(message, step.dice.choice((0, 0.5) if step.run else (0, 0.5, 10)))

    @Work(0.2, times=4, lasts=True)
    async def burst(self, step: Step) -> None:
        async def post() -> None:
            if chat.roles_at(step.app):
                await self.post(Message(step, chat, Script(step.dice.choice((0, 0.05)))))

        if chat := self._pick(step):
            await asyncio.gather(*(post() for _ in range(12)))

    @Work(0.1, chance=0.4, times=1, lasts=True)
    async def send_in_pieces(self, step: Step) -> None:
        if chat := self._pick(step):
            await self.post(Message(step, chat, length=1_200_000))

    @Work(0.1, times=2, nests=True)
    async def create(self, step: Step) -> None:
        await self.found(Chat(step, [step.peer() for _ in range(step.dice.randrange(5))]))

    @Work(0.5, chance=0.9, nests=True, lasts=True)
    async def add(self, step: Step) -> None:
        for chat in self._chats_of(step.app):
            roles, peer = chat.roles_at(step.app), step.peer().peer_id
            if 0 < sum(each in step.mesh.members for each in roles) < _MAX_MEMBERS and peer not in roles:
                await self.make(Change(step, chat, peer, MEMBER))

    @Work(0.6, chance=0.7, nests=True)
    async def change(self, step: Step) -> None:
        if chat := self._pick(step, to_change=True):
            target = step.dice.choice((*chat.roles_at(step.app), step.peer().peer_id))
            change = Change(step, chat, target, step.dice.choice((*ROLES, ADMIN, None, None)))
            chat.reckon()
            # The manual allows a group to split if owners lose their role while other changes are on their way.
            if change.before.get(target) != OWNER or not chat.unsettled(now(), now()):
                await self.make(change)

    @Work(0.6, nests=True)
    async def use_a_token(self, step: Step) -> None:
        dice = step.dice
        token = dice.choice(self._tokens[-3:]) if self._tokens else None
        if token and (not token.chat.roles_at(step.app) or dice.random() < 0.15):
            (join := Change(step, token.chat, step.app.peer_id, token.role, token)).timeout = 8.0
            await self.make(join)
        elif token and dice.random() < 0.15:
            await self.make(Change(step, token.chat, token.text, None, token))
        elif chat := self._pick(step, to_change=True):
            token = await self.make_token(step, chat, dice.choice(ROLES), dice.choice((5.0, 86_400.0, 86_400.0)))
            self._tokens += [token] if token else []


def _fail_as_scripted(app: App, message: Message) -> None:
    """A script that raises fails its first attempt in each life. A later one may fail too, succeed, or give up."""
    if message.script.raises:
        is_first = sum(run.app is app for run in message.runs) == 1
        if error := Provoked if is_first else app.dice.choice((None, None, Provoked, Invalid)):
            raise error(message.id)


def _name_or_id(app: App, peer: str) -> str:
    """A name that several peers have had may mean another of them."""
    member, others = app.mesh.members.get(peer), app.program.latest.values()
    is_clear = member and [each.peer_id for each in others if each.name == member.name] == [peer]
    return member.name if is_clear and app.dice.random() < 0.5 else peer
