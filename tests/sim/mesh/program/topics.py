"""Subscriptions that come and go, and the messages that members publish for them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from peercore.errors import MessageTooLarge
from peercore.topics import TopicMessage
from tests.sim.mesh.judge.judge import is_own_doing
from tests.sim.mesh.judge.records import Operation, Provoked, Run, Script, now
from tests.sim.mesh.judge.topics import FILTERS, TOPICS, Arrival, Listener, Publication, TopicRules
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.subject import Subject, Work
from tests.sim.mesh.program.topic_drills import TopicDrills

if TYPE_CHECKING:
    from tests.sim.mesh.program.program import Program

_MAX_LISTENERS = 3
Hold = Callable[[], Awaitable[object]]


class Topics(Subject):
    """Each life subscribes to "#" for good, though some do so late."""

    name, make_rules, moments = "topics", TopicRules, ("topic handler", "published", "subscribed")
    rules: TopicRules

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self._drills = TopicDrills(self)

    async def prepare(self) -> None:
        await self._drills.run()

    async def drill(self) -> None:
        await self._drills.restart_in_turn()

    async def after_start(self, app: App) -> None:
        if app.number and app.dice.random() < 0.3:
            await self.retain(Step(app))
        await asyncio.sleep(app.dice.choice((0, 0, 0, 2.5)))
        await self.listen(Listener(Step(app), "#"))

    async def occupy(self, step: Step, app: App, script: Script) -> None:
        await self.program.run_on(app, self.listen(Listener(Step(app), "$own/#", is_plain=False)))
        (publication := Publication(step, "$own/front")).script = script
        await self.send(publication)

    async def listen(self, listener: Listener, hold: Hold | None = None) -> None:
        """Subscribe. hold: what an async handler waits for in each call."""
        app = listener.app
        handler = partial(self._note, listener) if listener.is_plain else partial(self._handle, listener, hold)
        with listener.attempt():
            self.rules.listeners.append(listener)
            listener.subscription = await app.mesh.topics.subscribe(listener.filter, handler, app.dice.randrange(2))
        app.moment("subscribed")

    async def cancel(self, listener: Listener) -> None:
        listener.cancelled_at = now()
        await listener.subscription.cancel()

    async def send(self, publication: Publication) -> None:
        app, payload = publication.app, b"" if publication.deletes else publication.payload
        with publication.attempt():
            self.rules.publications[topic := publication.topic].append(publication)
            publication.result = await app.mesh.topics.publish(topic, payload, publication.qos, publication.retain)
        publication.meets_guest = any(each.peer_id not in self.program.latest for each in app.mesh.members.values())
        app.moment("published")

    def _note(self, listener: Listener, message: TopicMessage) -> None:
        with self._receiving(listener, message) as run:
            if run and run.operation.script.raises:
                raise Provoked(run.operation.id)

    async def _handle(self, listener: Listener, hold: Hold | None, message: TopicMessage) -> None:
        with self._receiving(listener, message) as run:
            if hold:
                await hold()
            elif run and run.operation.actor is listener.app:
                run.operation.actor = None
                await listener.app.perform(run)
            elif run:
                await listener.app.perform(run, replace(run.operation.script, pieces=0))

    @contextmanager
    def _receiving(self, listener: Listener, message: TopicMessage) -> Iterator[Run | None]:
        app, topic = listener.app, message.topic
        app.check_alive()
        publication = self.program.operation_of(message.payload) if message.payload != b"" else None
        arrival = Arrival(topic, publication, message.retained, now())
        sources = [publication] if publication else [each for each in self.rules.publications[topic] if each.deletes]
        is_true = any((each.topic, each.app.peer_id) == (topic, message.sender) for each in sources)
        app.check("topic-matches", is_true and topic in listener.topics, listener, arrival)
        app.check("topic-cancel", listener.cancelled_at == math.inf, listener, arrival)
        app.check("topic-one-at-a-time", all(each.ended < now() for each in listener.arrivals[-1:]), listener, arrival)
        listener.arrivals.append(arrival)
        if publication:
            listener.got.setdefault(publication, arrival.begun)
        if not publication or publication.retain:
            listener.values[topic].append(arrival)
        try:
            with app.running(publication, "topic handler") if publication else nullcontext() as run:
                yield run
        finally:
            arrival.ended = now()

    def _draw(self, step: Step, **options: bool) -> Publication:
        publication = Publication(step, step.dice.choice(TOPICS), qos=step.dice.randrange(2), **options)
        publication.script, publication.actor = Script.draw(step, 1.5), step.peer()
        publication.length = step.length(2000 if self._drills.has_small_limits else 150_000)
        return publication

    @Work(3, chance=1, nests=True)
    async def publish(self, step: Step) -> None:
        await self.send(self._draw(step))

    @Work(1.5, chance=0.85, nests=True, lasts=True)
    async def retain(self, step: Step) -> None:
        await self.send(self._draw(step, retain=True, deletes=step.dice.random() < 0.2))

    @Work(1, chance=0.9, nests=True)
    async def subscribe(self, step: Step) -> None:
        own = [each for each in self.rules.listeners if each.app is step.app and each.has_succeeded]
        if (
            len(own := [each for each in own if each.cancelled_at == math.inf and each.filter in FILTERS])
            >= _MAX_LISTENERS
        ):
            await self.cancel(step.dice.choice(own[1:]))
        if step.dice.random() < 0.3:  # which is still in the publisher's batch when the subscription begins
            await self.send(Publication(step, "doors/front"))
        await self.listen(Listener(step, step.dice.choice([*FILTERS]), is_plain=step.dice.random() < 0.2))

    @Work(0.2, times=3)
    async def burst(self, step: Step) -> None:
        """Publish more at once than a batch holds."""
        for _ in range(20):
            publication = Publication(step, step.dice.choice(TOPICS), retain=step.dice.random() < 0.15)
            publication.length = step.dice.choice((10, 10, 15_000))
            publication.script = Script(raises=step.dice.random() < 0.15)
            step.app.spawn(self.send(publication))

    @Work(0.05, chance=0.35, times=1)
    async def flood(self, step: Step) -> None:
        await self._drills.flood(step, is_stuck=step.dice.random() < 0.5)

    @Work(0.2, times=1)
    async def overstep(self, step: Step) -> None:
        topics = step.mesh.topics
        for error, method, *arguments in (
            (MessageTooLarge, topics.publish, "doors", bytes(17 << 20), 0, step.dice.random() < 0.5),
            (ValueError, topics.publish, "doors/+", 1),
            (ValueError, topics.publish, "", 1),
            (ValueError, topics.publish, "doors\0", 1),
            (ValueError, topics.publish, "doors", 1, 2),
            (ValueError, topics.subscribe, "#/front", print),
            (ValueError, topics.subscribe, "doors+", print),
        ):
            with (operation := Operation(step, f"invalid {method.__name__} of {arguments[0]!r}")).attempt():
                await method(*arguments)
            step.app.check("topic-limits", isinstance(operation.error, error) or is_own_doing(operation), operation)
