"""Agents that respond or yield, and the calls and streams that members make to them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

from peercore.agents import caller
from peercore.errors import RpcError
from tests.sim.mesh.judge.calls import OWN_CODE, Call, CallRules, Offer
from tests.sim.mesh.judge.faults import KILL, RESET
from tests.sim.mesh.judge.records import Provoked, Script, now
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.subject import Subject, Work

_LONG_CALL_S = 14.0
_ITEM_LENGTHS, _ITEM_WEIGHTS = (10, 1000, 70_000), (30, 4, 1)
"""An item above 60 kB takes another path, on which small ones overtake it."""


class Calls(Subject):
    """Each member has the agents "echo" and "flow". Some may call its "vault", and its "guest" comes and goes."""

    name, make_rules, moments = "calls", CallRules, ("agent", "between items", "item read")
    rules: CallRules

    def options(self, app: App) -> dict[str, Any]:
        return {"max_calls": self.rules.max_calls}

    def before_start(self, app: App) -> None:
        chosen = {each.name: each.peer_id for each in self.program.latest.values() if app.dice.random() < 0.5}
        allow = app.dice.choice((list(chosen), list(chosen.values()), chosen.__contains__))
        self._offer(app, "echo", self._respond)
        self._offer(app, "flow", self._yield_items)
        self._offer(app, "vault", self._respond, allow).allowed = list(chosen) if callable(allow) else allow

    async def prepare(self) -> None:
        """Later a fault would end a deadlock among calls that call back, and excuse their errors."""
        if "calls.burst" in self.program.plan.work:
            calls = self._begin_burst(Step(self.dice.choice(self.program.present())), "echo")
            await self.program.until(lambda: all(each.outcome for each in calls), "a burst has ended", within=30)

    async def occupy(self, step: Step, app: App, script: Script) -> None:
        step.app.spawn(self._call(Call(step, "echo", app, script)))
        await self.program.until(lambda: not app.is_running, f"{app} stops")
        await asyncio.sleep(0.1)
        await self._call(Call(step, "echo", app, Script()))
        # The same call is accepted if an agent makes it.
        relay = Call(step, "echo", step.app, Script())
        relay.calls_back = 1
        relay.calls_back_to = app
        await self._call(relay)

    def _offer(self, app: App, name: str, agent: Any, allow: Any = None) -> Offer:
        app.mesh.register_agent(name, partial(agent, app), [f"can-{name}"], allow=allow)
        self.rules.offers[app, name].append(offer := Offer(now()))
        return offer

    async def _respond(self, app: App, method: str, params: Any) -> Any:
        call: Call = self.program.operation_of(params)
        with app.running(call, "agent") as run:
            app.check("call-caller", (caller(), method) == (call.app.peer_id, call.method), call)
            try:
                await app.perform(run)
            except Provoked:
                if call.method == "refuse":
                    raise RpcError(OWN_CODE, call.id, {"of": call.id}) from None
                raise
            if call.calls_back:
                back = Call(Step(app, run), "echo", call.calls_back_to, Script())
                back.calls_back = call.calls_back - 1
                await self._call(back)
            return call.payload

    async def _yield_items(self, app: App, _: str, params: Any) -> AsyncIterator[Any]:
        call: Call = self.program.operation_of(params)
        with app.running(call, "agent") as run:
            for number in range(len(call.item_lengths)):
                call.yielded.append(now())
                yield call.item(number)
                if number % 4 == 1 and call.script.seconds:
                    app.moment("between items")
                    await asyncio.sleep(call.script.seconds / 2)
            await app.perform(run)

    def _draw(self, step: Step, agent: str) -> Call:
        dice = step.dice
        call = Call(step, agent, step.peer() if agent == "vault" or dice.random() < 0.6 else None, Script.draw(step))
        call.length, call.timeout = step.length(300_000), dice.choice((None, None, None, 1.0, 25.0))
        call.needs_gpu, call.prefer = dice.random() < (0.15 if call.to else 0.3), dice.choice((None, None, "coupled"))
        return call

    async def _call(self, call: Call) -> None:
        self.rules.enter(call)
        with call.attempt():
            call.result = await call.app.mesh.call(call.target, call.method, call.payload, **call.options)

    async def _stream(self, call: Call, pause_s: float = 0.0) -> None:
        self.rules.enter(call)
        with call.attempt():
            items = call.app.mesh.stream(call.target, call.method, call.payload, **call.options)
            async for item in items:
                call.app.check("stream-order", item == call.item(len(call.read)), call, f"item {len(call.read)}")
                call.read.append(now())
                call.app.moment("item read")
                if len(call.read) == call.leaves_after:
                    if call.step.dice.random() < 0.5:
                        await items.aclose()
                    break
                if pause_s and len(call.read) == 1:
                    call.pauses_until = now() + pause_s
                    await asyncio.sleep(pause_s)

    @Work(4, chance=1, nests=True)
    async def call(self, step: Step) -> None:
        await self._call(self._draw(step, step.dice.choice(("echo",) * 6 + ("vault", "guest"))))

    @Work(0.5)
    async def cancel(self, step: Step) -> None:
        task = step.app.spawn(self._call(self._draw(step, "echo")))
        await asyncio.sleep(0.5 * step.dice.random() ** 2)
        task.cancel()

    @Work(2, nests=True)
    async def stream(self, step: Step) -> None:
        call, dice = self._draw(step, "flow"), step.dice
        call.item_lengths = dice.choices(_ITEM_LENGTHS, _ITEM_WEIGHTS, k=dice.randrange(12))
        call.leaves_after = dice.choice((None, None, None, None, 1, 3))
        await self._stream(call)

    @Work(1, chance=0.7, times=1)
    async def read_slowly(self, step: Step) -> None:
        call = Call(step, "flow", step.other(), Script())
        call.item_lengths = [250_000] * 28
        await self._stream(call, pause_s=3.0)

    @Work(0.3)
    async def call_in_turn(self, step: Step) -> None:
        for _ in range(4):
            await self._call(Call(step, "echo", None, Script()))

    @Work(1, chance=0.8, times=1)
    async def burst(self, step: Step) -> None:
        self._begin_burst(step, step.dice.choice(("echo", "flow")))

    def _begin_burst(self, step: Step, agent: str) -> list[Call]:
        to = step.other()
        calls = [Call(step, agent, to, Script(seconds=1.0)) for _ in range(self.rules.max_calls + 10)]
        for call in calls:
            call.calls_back = 2
            step.app.spawn(self._stream(call) if call.is_stream else self._call(call))
        return calls

    @Work(1, chance=0.8, times=1)
    async def lose_a_provider(self, step: Step) -> None:
        """It stays down for longer than the call may last, since its next life would end the call too."""
        if self.program.plan.faults:
            (to := step.other()).host.take_down(KILL, after_s=0.5, seconds=5)
            await self._call(Call(step, "echo", to, Script(2.0)))

    @Work(1, chance=0.9, times=2)
    async def outlast_a_reset(self, step: Step) -> None:
        """The call runs for longer than any timer that the reset may have left behind."""
        if self.program.plan.faults:
            call = Call(step, "echo", step.other(), Script(_LONG_CALL_S))
            step.app.spawn(self._call(call))
            await asyncio.sleep(1)
            with self.program.faults.lasting(RESET, host := step.dice.choice((step.app, call.to)).host):
                self.program.network.reset(host.name)

    @Work(0.4, nests=True)
    async def register(self, step: Step) -> None:
        offers = self.rules.offers[step.app, "guest"]
        is_offered = bool(offers) and offers[-1].until > now()
        is_listed, was_withdrawn = "guest" in step.mesh.list_agents(), step.mesh.unregister_agent("guest")
        step.app.check("agents-listed", is_listed == was_withdrawn == is_offered, step.app)
        if is_offered:
            offers[-1].until = now()
        else:
            self._offer(step.app, "guest", self._respond)

    @Work(0.3)
    async def find(self, step: Step) -> None:
        agent, begun = step.dice.choice(("echo", "vault", "guest")), now()
        found = await step.mesh.find_agents(step.dice.choice((agent, f"can-{agent}")))
        if step.app.is_running:
            self.rules.searches.append((step.app, agent, begun, now(), found))
