"""Messages between members, their handlers, and `catch_up`."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.errors import MessageTooLarge, RetryLater, UnknownPeer
from peercore.mailbox.envelope import MailMessage
from peercore.mesh.mail import route
from tests.sim.mesh.judge.faults import KILL, POWER, STOP
from tests.sim.mesh.judge.judge import is_of_a_full_disk, is_own_doing
from tests.sim.mesh.judge.mail import UNSYNCED_S, MailRules
from tests.sim.mesh.judge.mail_records import HANDLER, RETRIED, RETRIES, RETRY_DELAY_S, TRAVEL_S, CatchUp, Message
from tests.sim.mesh.judge.records import Invalid, Operation, Provoked, Run, Script, now
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.drills import cast
from tests.sim.mesh.program.subject import Subject, Work
from tests.sim.mesh.seats import NAMED

if TYPE_CHECKING:
    from tests.sim.mesh.program.program import Program

_BURST, _DEADLY_S = 30, 40.0
_LIST_INTERVAL_S = 2.0


class Mail(Subject):
    """The types "async", "plain" and "retried" have handlers from the start. New types get theirs later."""

    name, make_rules, moments = "mail", MailRules, (HANDLER, "mail sent", "mail handled")
    rules: MailRules

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        post = self._post = self.rules.post
        self._late_types = ["late-0"]
        if self.dice.random() < 0.4:
            post.max_messages = _BURST - 5
        elif self.dice.random() < 0.4:
            post.max_bytes = route.DEFAULT_MAX_BYTES = 500_000
        if self.dice.random() < 0.5:
            post.expiry_s = route._EPHEMERAL_TTL_S = 30.0

    def options(self, app: App) -> dict[str, Any]:
        return {"max_backlog": self._post.max_messages}

    def before_start(self, app: App) -> None:
        self._set_handlers(app, "async", "plain", RETRIED, *app.dice.choice(([], [], ["*"], self._late_types[:-1])))

    async def after_start(self, app: App) -> None:
        app.spawn(self._watch_dead_letters(app))
        if app.number and app.dice.random() < 0.7:
            await self.catch_up(Step(app))

    async def drill(self) -> None:
        if self._post.hubs():
            await self._run_briefly()
            await self.program.until(lambda: all(host.app.is_running for host in self.program.team()), "all are back")
        await self._crash_unheard(*self.dice.choice(((POWER, UNSYNCED_S + 0.01), (KILL, 0.2))))

    async def occupy(self, step: Step, app: App, script: Script) -> None:
        await self._send(Message(step, app, "async", script))

    async def before_rest(self) -> None:
        for app in self.program.present():
            if self.dice.random() < 0.7:
                app.spawn(self.set_handlers(Step(app)))

    # -- handlers

    def _set_handlers(self, app: App, *types: str) -> None:
        for each in types:
            if each == "plain":
                app.mesh.on(each)(partial(self._handle_at_once, app))
            elif each == RETRIED:
                app.mesh.on(each, partial(self._handle, app, each), retries=RETRIES, retry_delay=RETRY_DELAY_S)
            else:
                app.mesh.on(each, partial(self._handle, app, each))
            self._post.handlers[app].setdefault(each, now())

    @contextmanager
    def _handling(self, app: App, handler: str, got: MailMessage) -> Iterator[Run]:
        message: Message = self.program.operation_of(got.payload)
        with app.running(message, HANDLER) as run:
            self.program.judge.take(self.rules.on_arrival(run, handler, got))
            yield run
        app.loop.call_later(0.01, lambda: app.spawn(self._report_handled(app)) if app.is_running else None)

    async def _report_handled(self, app: App) -> None:
        app.moment("mail handled")

    def _handle_at_once(self, app: App, got: MailMessage) -> None:
        if self._take_replay(app, got):
            return
        with self._handling(app, "plain", got) as run:
            if run.operation.script.raises:
                raise Provoked(run.operation.id)

    async def _handle(self, app: App, handler: str, got: MailMessage) -> None:
        if self._take_replay(app, got):
            return
        with self._handling(app, handler, got) as run:
            await app.perform(run)
            app.check_alive()
            if len(run.operation.runs) <= run.operation.kills:
                self._post.killers[app] = run.operation
                app.host.end(KILL)
            elif run.operation.cancels_itself and len(run.operation.runs) == 1:
                self._post.cancellations.append(run)
                raise asyncio.CancelledError
            elif run.operation.errors:
                raise run.operation.errors.pop(0)

    # -- dead letters

    def _take_replay(self, app: App, got: MailMessage) -> bool:
        """Let a replayed message succeed, as after a bug fix. Return whether this is one."""
        app.check_alive()
        message: Message = self.program.operation_of(got.payload)
        if not message.is_replay_requested:
            return False
        self.program.judge.take(self.rules.on_replay(app, message, got))
        message.is_replayed = True
        return True

    async def _dead_letters_of(self, app: App) -> dict[str, Message]:
        return {letter.id: self.program.operation_of(letter.payload) for letter in await app.mesh.dead_letters()}

    async def _watch_dead_letters(self, app: App) -> None:
        """Keep the judge's list current. A listing that keeps failing breaks the end-to-end rule."""
        while app.is_running:
            with suppress(OSError):
                retrying = await app.mesh.retrying()
                self.program.judge.take(self.rules.on_retry_list(app, [letter.id for letter in retrying]))
                self._post.dead_letters[app] = set((await self._dead_letters_of(app)).values())
            await asyncio.sleep(_LIST_INTERVAL_S)

    @Work(0.6, chance=0.8)
    async def resolve_a_dead_letter(self, step: Step) -> None:
        operation = Operation(step, "replay or discard")
        operation.may_write_after_stop = True  # the stop does not wait for a transaction on the dead letters
        with operation.attempt():
            if letters := await self._dead_letters_of(step.app):
                step.app.check_alive()
                message_id, message = step.dice.choice(list(letters.items()))
                if step.dice.random() < 0.3:
                    message.is_discarded = True
                    await step.mesh.discard([message_id])
                else:
                    message.is_replay_requested = True
                    count = await step.mesh.replay([message_id])
                    step.app.check_alive()
                    message.is_replay_stored |= count == 1
        is_excused = operation.error and (is_own_doing(operation) or is_of_a_full_disk(operation))
        step.app.check("mail-replay", operation.has_succeeded or is_excused, operation)

    # -- sending

    def _draw(self, step: Step, to: App, longest_s: float = 7.0) -> Message:
        kind = step.dice.choice(("async", "async", "async", "plain", "plain", self._late_types[-1]))
        script = Script.draw(step, longest_s)
        script.pieces = min(script.pieces, 1)  # or a run with only mail would have twice as much of it
        message = Message(step, to, kind, script, step.length(400_000))
        message.waits = step.dice.random() < 0.85
        return message

    async def _send(self, message: Message) -> None:
        def count_copies() -> None:
            message.copies.append(sum(hub.mesh.mail.get_stats()["stored"] > count for hub, count in before.items()))

        app = message.app
        self._post.enter(message)
        before = {host.app: host.app.mesh.mail.get_stats()["stored"] for host in message.hubs}
        with message.attempt():
            await app.mesh.send(message.address, message.type, message.payload, wait=message.waits)
        if message.has_succeeded:
            self._post.on_sent(message)
            count_copies()
            app.loop.call_later(TRAVEL_S, count_copies)
            app.moment("mail sent")

    async def _send_together(self, messages: list[Message]) -> None:
        await asyncio.wait([each.app.spawn(self._send(each)) for each in messages])

    @Work(5, chance=1, nests=True, lasts=True)
    async def send(self, step: Step) -> None:
        await self._send(self._draw(step, step.peer()))

    @Work(1, chance=0.9, lasts=True)
    async def send_failing(self, step: Step) -> None:
        """Send a message whose handler fails a few times, which may or may not use up its retries."""
        message = Message(step, step.peer(), step.dice.choice((RETRIED, RETRIED, "async")), Script(0.05))
        for _ in range(step.dice.randint(1, RETRIES + 2)):
            errors = Provoked(message.id), RetryLater(1), Invalid(message.id)
            message.errors += step.dice.choices(errors, weights=(6, 2, 1))
        await self._send(message)

    @Work(0.4, lasts=True)
    async def send_several(self, step: Step) -> None:
        to = step.peer()
        await self._send_together([self._draw(step, to, 0.5) for _ in range(5)])

    @Work(0.2, chance=0.8, lasts=True, times=3)
    async def burst(self, step: Step) -> None:
        """Go beyond a lowered quota, and then send what has a handler."""
        to, kind = step.peer(), step.dice.choice(("async", self._late_types[-1], self._late_types[-1]))
        length = 20_000 if self._post.max_bytes < 1 << 20 else 700
        await self._send_together([Message(step, to, kind, Script(0.01), length) for _ in range(_BURST)])
        await self._send(Message(step, to, "plain", Script(), length))

    @Work(0.3)
    async def cancel(self, step: Step) -> None:
        task = step.app.spawn(self._send(self._draw(step, step.peer())))
        await asyncio.sleep(0.5 * step.dice.random() ** 4)
        task.cancel()

    @Work(0.1, times=3)
    async def cancel_a_handler(self, step: Step) -> None:
        message = Message(step, step.peer(), "async", Script(0.1))
        message.cancels_itself = True
        await self._send(message)

    @Work(0.1, times=3)
    async def send_wrongly(self, step: Step) -> None:
        own, operation = step.app.peer_id, Operation(step, "wrong send")
        cases = ("nobody", None, UnknownPeer), (own, object(), TypeError), (own, bytes(10 << 20), MessageTooLarge)
        name, payload, error = step.dice.choice(cases)
        with operation.attempt():
            await step.mesh.send(name, "plain", payload)
        step.app.check("mail-error", isinstance(operation.error, error) or is_own_doing(operation), operation)

    @Work(0.2, chance=0.8, nests=True)
    async def set_handlers(self, step: Step) -> None:
        missing = [each for each in self._late_types if each not in self._post.handlers[step.app]]
        self._set_handlers(step.app, *(["*"] if step.dice.random() < 0.03 else missing))
        self._late_types.append(f"late-{len(self._late_types)}")

    @Work(0.3)
    async def catch_up(self, step: Step) -> None:
        operation = CatchUp(step, step.dice.choice((4.0, 12.0)))
        with operation.attempt():
            self._post.catch_ups.append(operation)
            await step.mesh.catch_up(operation.timeout)

    # -- work that ends processes

    @Work(0.5, chance=0.35, times=1)
    async def send_deadly(self, _: Step) -> None:
        self.program.stage(self._send_deadly())

    @Work(0.5, times=1)
    async def run_briefly(self, _: Step) -> None:
        self.program.stage(self._run_briefly())

    async def _send_deadly(self) -> None:
        """Send a message that kills its handler's process a few times or always, and a slow one to run beside it."""
        apps = [app for app in self.program.present() if app.host.folder]
        if len(apps) < 2:
            return
        sender, to = self.dice.sample(apps, 2)
        deadly = Message(Step(sender), to, "async", Script(0.5))
        deadly.kills = self.dice.choice((4, math.inf, math.inf))
        other = self.dice.choice([app for app in apps if app is not sender])
        for message in (Message(Step(other), to, "async", Script(4.0)), deadly):
            message.app.spawn(self._send(message))
        await asyncio.sleep(_DEADLY_S)
        deadly.kills = 0

    async def _crash_unheard(self, how: str, after_s: float) -> None:
        """A receiver crashes as soon as its mark must outlast that, and the sender has not heard of the handler's end.

        Other work would hide a missing sync, since a member also writes its marks when it has delivered stored mail.
        """
        sender, to, *_ = cast(self)
        # The first mark of a life is synced at once.
        for seconds in (0, 4):
            await self.program.run_on(
                sender, self._send(message := Message(Step(sender), to, "async", Script(seconds)))
            )
        with sender.host.kept_down(KILL):
            await self.program.until(lambda: message.handled_at < now(), f"{message} is handled")
            await asyncio.sleep(after_s)
            to.host.end(how)
            await asyncio.sleep(0.5)

    async def _run_briefly(self) -> None:
        """Let a program without a folder run a few times. It writes to a member that is down, and gets mail itself."""
        program, apps = self.program, self.program.present()
        passing = [app.host for app in apps if not app.host.folder]
        if not passing:
            return
        host = self.dice.choice([each for each in passing if each.seat.ticket == NAMED] or passing)
        # The founder has to admit each run, and a hub has to keep its mail.
        spare = [app for app in apps if app.host.folder and app.host is not program.hosts[0]]
        spare = [app for app in spare if [app.host] != self._post.hubs()]
        to = self.dice.choice(spare or apps)
        with to.host.kept_down(STOP) if spare else nullcontext():
            for pause_s, seconds in ((0.5, 1.0), (4, 0.3), (4, 0.0)):
                await asyncio.sleep(pause_s)
                if (app := host.app).is_running:
                    await program.run_on(app, self._send(Message(Step(app), to, "async", Script(seconds))))
                    await asyncio.sleep(TRAVEL_S + 0.1 if len(self._post.hubs()) > 1 else 0)  # for the second copy
                    with host.kept_down(self.dice.choice((STOP, STOP, KILL))):
                        await asyncio.sleep(1)
                        for other in program.present()[:1]:
                            other.spawn(self._send(Message(Step(other), app, "plain", Script())))
                        await asyncio.sleep(4 * self.dice.random())
