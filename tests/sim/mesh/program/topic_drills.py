"""Drills for topics: floods, long absences, a rolling restart, and retained messages whose clocks mislead."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING
from unittest.mock import patch

from peercore.topics import RetainedFull, backlog, broadcast, channel, overlay, retained, subscription
from tests.sim.mesh.judge.calm import Calm
from tests.sim.mesh.judge.faults import CUT, STEP, STOP, SUSPEND
from tests.sim.mesh.judge.records import Operation, now
from tests.sim.mesh.judge.topics import Listener, Publication
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.drills import MAX_TEAM, away, cast

if TYPE_CHECKING:
    from tests.sim.mesh.program.topics import Topics

_SCALE = 16
"""A seed with floods divides the limits on bytes by this, since the real ones would take most of its CPU time."""
_QUEUE_BYTES, _RETAINED_BYTES = (64 << 20) // _SCALE, (32 << 20) // _SCALE
_FLOOD_COUNT, _FLOOD_LENGTH, _FLOOD_PAUSE_S, _BUSY_S = 110, 50_000, 0.02, 0.25
_ROLLING_COUNT = 30


class TopicDrills:
    """Their own topics begin with "$", so that no other subscription gets them."""

    def __init__(self, topics: Topics) -> None:
        self._topics, self._program = topics, topics.program
        self.has_small_limits = "topics.flood" in self._program.plan.work
        if self.has_small_limits:
            _lower_limits()

    async def run(self) -> None:
        program, (one, other, *_) = self._program, cast(self._topics)
        if len(program.hosts) > MAX_TEAM:
            return
        for kind, drill in ((CUT, self._stay_away), (STEP, self._cross), (SUSPEND, self._oversleep)):
            if kind in program.plan.faults:
                await drill(one, other)
        if self.has_small_limits:
            await program.run_on(one, self._fill_the_store(Step(one)))
            for is_stuck in (False, True):
                await program.run_on(one, self.flood(Step(one), is_stuck=is_stuck))

    async def restart_in_turn(self) -> None:
        """Two members are left, and each stops as soon as the other has started. Their retained messages stay."""
        program = self._program
        pair = [app for app in cast(self._topics) if app.host.folder and app.host.seat.listens][:2]
        has_time = all((app.host.seat.grace or math.inf) > 5 for app in pair)
        if len(program.hosts) > MAX_TEAM or len(pair) < 2 or not has_time:
            return
        topics = [f"$rolling/{number}" for number in range(_ROLLING_COUNT)]
        for topic in topics:
            await self._publish(pair[0], topic, retain=True)
        await asyncio.sleep(1)

        with ExitStack() as stack:
            others = [app for app in program.present() if app not in pair]
            for app in others:
                stack.enter_context(app.host.kept_down(STOP))
            await program.until(lambda: all(app.ended_at < now() for app in others), "the others have stopped")
            # With one message for each round trip, these few take as long to fetch as thousands.
            stack.enter_context(patch.object(channel, "_WINDOW_BYTES", 1))
            for app in pair:
                await self._restart(app)
        await asyncio.sleep(5)
        last = pair[-1].host.app
        missing = [topic for topic in topics if topic not in last.mesh.topics._retained.records]
        last.check("retained-handover", not missing, last, missing)

    async def _restart(self, app: App) -> None:
        app.host.end(STOP)
        await self._program.until(lambda: app.host.app.is_running, f"{app.host} has started again")

    async def _publish(self, app: App, topic: str, *, retain: bool = False) -> Publication:
        await self._program.run_on(app, self._topics.send(publication := Publication(Step(app), topic, retain=retain)))
        return publication

    async def _listen(self, app: App, topic: str) -> Listener:
        await self._program.run_on(app, self._topics.listen(listener := Listener(Step(app), topic)))
        return listener

    async def _stay_away(self, absent: App, publisher: App) -> None:
        """A message older than two minutes is delivered only if it is retained."""
        listener, is_followed = await self._listen(absent, "$away"), self._topics.dice.random() < 0.7
        expected = [await self._publish(publisher, "$away") for _ in range(self._topics.dice.randrange(2))]
        await asyncio.sleep(1)
        async with away(absent):
            await self._publish(publisher, "$away")
            expected.append(await self._publish(publisher, "$away", retain=True))
            await asyncio.sleep(30)
            expected += [await self._publish(publisher, "$away")] if is_followed else []
            await asyncio.sleep(95)
        absent.check("topic-repaired", listener.got.keys() == set(expected), listener, *listener.arrivals)
        absent.check("topic-lost", (stats := absent.mesh.topics.get_stats())["lost"] == 2, absent, stats)

    async def _cross(self, absent: App, hasty: App) -> None:
        """The later message wins, although the earlier one comes from a clock that is ahead."""
        listeners = [await self._listen(app, "$crossed") for app in (absent, hasty)]
        async with away(absent):
            with self._program.faults.lasting(STEP, hasty.host):
                hasty.host.clock_error += 60
                await self._publish(hasty, "$crossed", retain=True)
                hasty.host.clock_error -= 60
            await asyncio.sleep(3)
            later = await self._publish(absent, "$crossed", retain=True)
        _check_value(listeners, later)

    async def _oversleep(self, sleeper: App, other: App) -> None:
        listeners = [await self._listen(app, "$overslept") for app in (sleeper, other)]
        await self._publish(sleeper, "$overslept", retain=True)
        await asyncio.sleep(1)
        async with away(sleeper, SUSPEND):
            later = await self._publish(other, "$overslept", retain=True)
            await asyncio.sleep(10)
        _check_value(listeners, later)

    async def _fill_the_store(self, step: Step) -> None:
        with (flood := Operation(step, "filling of the retained messages")).recording():
            self._topics.rules.floods.append(flood)
            for topic, other in (("$full/a", "$full/b"), ("$full/b", "$full/a")):
                (large := Publication(step, topic, retain=True)).length = _RETAINED_BYTES // 2
                await self._topics.send(large)
                with (refused := Operation(step, "retained message beyond the limit")).attempt():
                    await step.mesh.topics.publish(other, large.payload, retain=True)
                step.app.check("topic-limits", isinstance(refused.error, RetainedFull), refused)
                await self._topics.send(Publication(step, topic, qos=1, retain=True, deletes=True))
                await asyncio.sleep(3)

    async def flood(self, step: Step, *, is_stuck: bool) -> None:
        """Have some member publish more than the queue of a slow handler here holds."""

        async def publish() -> None:
            for _ in range(_FLOOD_COUNT):
                sent.append(publication := Publication(Step(publisher), listener.filter))
                publication.length = _FLOOD_LENGTH
                await self._topics.send(publication)
                await asyncio.sleep(_FLOOD_PAUSE_S)

        def is_over() -> bool:
            return bool(app.ended_by or publisher.ended_by) or publishing.done()

        def is_quiet() -> bool:
            return bool(app.ended_by) or all(each.ended < now() - 1 for each in listener.arrivals[-1:])

        app, sent, released = step.app, [], asyncio.Event()
        flood = Operation(step, f"flood for a {'stuck' if is_stuck else 'busy'} handler")
        listener = Listener(step, f"$flood/{flood.id[1:]}", is_plain=False)
        await self._topics.listen(listener, released.wait if is_stuck else lambda: asyncio.sleep(_BUSY_S))
        if listener.error or not (publisher := step.peer()).is_running:
            return
        with flood.recording():
            self._topics.rules.floods.append(flood)
            publishing = publisher.spawn(publish())
            await _poll(is_over)
            end = now() + 3  # for what is on its way
            await _poll(lambda: app.ended_by or now() > end)
            released.set()
            await _poll(is_quiet)
        if (
            Calm(self._program.hosts).lasts(flood.begun, now())
            and min(app.removed_at, publisher.removed_at) == math.inf
        ):
            _check_flood(listener, sent, is_stuck=is_stuck)


async def _poll(condition: Callable[[], object]) -> None:
    """`Program.until` would notice the end of a life too late."""
    while not condition():
        await asyncio.sleep(0.05)


def _check_flood(listener: Listener, sent: list[Publication], *, is_stuck: bool) -> None:
    app, got, dropped = listener.app, list(listener.got), listener.subscription.dropped
    about = listener, f"{len(got)} of {len(sent)} have come, and {dropped} count as dropped"
    if is_stuck:
        is_full = 0.95 < len(got) * _FLOOD_LENGTH / _QUEUE_BYTES < 1.05
        app.check("topic-stuck", is_full and got == sent[:1] + sent[1 + dropped :], *about)
        app.check("topic-stuck", all(each.ended - each.begun < 3 for each in sent), *about)
        app.check("topic-stuck", app.has_logged("is dropping its oldest messages"), *about)
    else:
        app.check("topic-busy", got == sent and not dropped, *about)


def _check_value(listeners: list[Listener], later: Publication) -> None:
    for each in listeners:
        each.app.check("retained-current", each.value(later.topic) is later, each, *each.arrivals)


def _lower_limits() -> None:
    subscription._MAX_QUEUE_BYTES //= _SCALE
    subscription._HIGH_WATER_BYTES //= _SCALE
    retained.MAX_BYTES //= _SCALE
    channel._WINDOW_BYTES //= _SCALE
    backlog._STEP_BYTES //= _SCALE
    backlog.Backlog.__init__.__defaults__ = (backlog.Backlog()._high_water // _SCALE,)
    for module in (broadcast, channel, overlay):
        module.MAX_QUEUE_BYTES //= _SCALE
