"""The worker's side of the protocol: it shares its capacity among submitters, and runs their jobs.

If all submitters were offered the same free slots, most of their jobs would be rejected. The worker therefore makes an
offer to one submitter at a time, which then has the *turn*. Because a submitter may crash before it has stored an
outcome, the worker keeps each outcome until it is told to "drop" it. `Tasks` creates the worker once a class is served.

Submitter  Shown by                 It leaves when
---------  -----------------------  --------------
idle       not `wants`              it sends "want"
wanting    `wants`                  no other has the turn: it gets an offer, or is served if it has no room
offered    `has_offer` and `_turn`  it sends "pass", after a "run" for each job, or its time is up
overdue    `has_offer` only         it sends "pass"; meanwhile the others take their turns
served     `has_seen_room`          the room changes, or it sends "want" or "ping"

An offer reserves nothing. Each "run" is checked against the room again, and is refused if it no longer fits.

Attempt  It is in                  It leaves when
-------  ------------------------  --------------
running  `working` and `_held`     its code ends, its time is up, it is dropped or handed back, or the worker is removed
ending   `working`, maybe `_held`  its code ends; until then it takes up its room
kept     `_held`                   it is dropped, its submitter is removed, or `KEEP_S` has passed

Attempts belong to a `Scope` and not to a session, so that they are found again after a restart or a takeover.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from peercore.base import randomness
from peercore.base.reused_threads import ReusedThreads
from peercore.base.waiting import poll_until
from peercore.members import Members
from peercore.mesh.member_list import Member, logger
from peercore.mesh.tasks import authors, blame, classes
from peercore.mesh.tasks.attempt import Attempt
from peercore.mesh.tasks.attempt_input import AttemptInput
from peercore.mesh.tasks.base_task import BaseTask, kind_of
from peercore.mesh.tasks.exits import RunMarker
from peercore.mesh.tasks.failure_log import FailureLog
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_waits import ON_JOB_WAIT
from peercore.mesh.tasks.output.channel import Channel
from peercore.mesh.tasks.output.server import OutputServer
from peercore.mesh.tasks.room import Claim, Demand, Room, amounts_in
from peercore.mesh.tasks.spans import job_span
from peercore.mesh.tasks.store.table import KEEP_S
from peercore.mesh.tasks.values import Unfit, encode_result
from peercore.mesh.tasks.wire import (
    RESET,
    SECTION,
    TO_SUBMITTER,
    TO_WORKER,
    Key,
    RunRequest,
    Scope,
    Session,
    Wire,
    check_unknown,
    read_key,
    scope_of,
)
lazy from peercore.mesh.tasks.child import ClassLocation
lazy from peercore.mesh.tasks.children import Children

_KNOWN_ITEMS = ("hello", "want", "run", "pass", "watch", "await", "drop", "ping")
_OFFER_TIMEOUT_S = 0.25
"""How long, beyond two round trips, the others wait for a submitter that does not respond to an offer."""
_LAST_REPORTS_S = 2.0
"""How long a shutdown waits for aborted code to end, for submitters to confirm the last outcomes, and for readers."""
_POLL_S = 0.01
_EXPIRY_ROUND_S = 600.0
_MAX_KEPT_BYTES = 64 << 20
"""A submitter gets no more offers while its unconfirmed outcomes take more memory than this."""
_KEPT_OVERHEAD_BYTES = 2048


class Service(NamedTuple):
    """The arguments of `Tasks.serve`."""

    cls: type[BaseTask]
    concurrency: int
    allows: Callable[[str, str], object] | None  # takes a peer id and a name; None allows all members
    grace: float
    location: ClassLocation | None  # with processes=True
    max_tasks_per_child: int | None


class _Client(Session):
    """The session with a submitter."""

    member: Member
    scope: Scope
    room: Room | None = None  # computed once for all items of a frame
    wants = False  # it has jobs for this worker
    has_offer = False  # it has not yet responded to an offer
    has_seen_room = False  # the capacity has not changed since it was last considered for an offer


class Worker:
    """Runs the served classes for all submitters, until the mesh stops."""

    def __init__(
        self, host: Host, wire: Wire, channel: Channel, services: dict[str, Service], folder: Path | None
    ) -> None:
        self._host = host
        self._wire = wire
        self._services = services
        self._run = randomness.token(8)
        self._context = contextvars.copy_context()
        self._revision = 0  # counts the calls of `serve`, after which a refusal may no longer hold
        self._run_marker = RunMarker(folder, self._run)
        self._clients: dict[str, _Client] = {}
        self._claims: dict[_Client, Claim] = {}  # only the oldest holds, or two would block each other
        self._held: dict[tuple[Scope, Key], Attempt] = {}
        self._charges: dict[Attempt, tuple[str, int]] = {}  # each kept outcome's submitter and size
        self._kept_bytes: Counter[str] = Counter()  # the sum of those sizes, by the submitter's peer id
        self.working: dict[Attempt, asyncio.Task[None]] = {}
        self._demands: Counter[Demand] = Counter()  # the capacity that the attempts in `working` occupy
        self._children: dict[str, tuple[Service, Children]] = {}  # by route
        self._threads = defaultdict[str, ReusedThreads](partial(ReusedThreads, "peercore-task"))  # by route
        self._log = FailureLog()
        self._output = OutputServer(channel, host.members, self._run, self._admits)
        self._awaited: dict[Attempt, _Client] = {}  # who is to be told when an attempt's code has ended
        self._turn: tuple[_Client, asyncio.TimerHandle] | None = None
        self._is_stopping = False
        self._has_new_room = False  # a call of `_offer_new_room` is scheduled
        self._unwatch = host.members.watch(self._on_member)
        wire.receivers[TO_WORKER] = self._on_frame
        wire.spawn(self._expire_outcomes())

    def announce(self) -> None:
        """Publish the served routes, and close the process pools of services that `serve` has replaced."""
        self._revision += 1
        for route in [route for route, (service, _) in self._children.items() if service is not self._services[route]]:
            self._wire.spawn(self._children.pop(route)[1].close())
        membership = Members.of(self._host.node)
        membership.set_section(SECTION, [self._run, sorted(self._services)])
        membership.announce()
        self._on_new_room()

    def begin_stop(self) -> None:
        """Take no more jobs, and blame no task for a failure."""
        self._is_stopping = True
        for attempt in self._held.values():
            attempt.on_worker_stopping()

    async def stop(self) -> None:
        """Let the attempts finish within their grace periods, and hand back the rest."""

        def others() -> list[Attempt]:
            """Return the working attempts, except those that are stopping the mesh and so wait for this method."""
            return [attempt for attempt, task in self.working.items() if task not in self._host.node._gate.stoppers]

        def end_grace(attempt: Attempt) -> None:
            if attempt in others():
                attempt.abort()

        self.begin_stop()
        try:
            for attempt in others():
                self._wire.call_later(self._services[attempt.demand.route].grace, partial(end_grace, attempt))
            await poll_until(lambda: all(each.status != "running" for each in others()))
            for attempt in self.working:  # those that stop the mesh, and so will have no way to report a result
                attempt.end("returned")
            await poll_until(lambda: not others() and not self._awaits_confirmation(), _LAST_REPORTS_S)
        finally:
            for attempt in others():
                attempt.abort()
                self.working[attempt].cancel()
            for client in list(self._clients.values()):
                client.flush()
                self._close(client)
            for threads in self._threads.values():
                threads.end_idle()
            self._output.stop()
            self._run_marker.remove()
            self._unwatch()
            del self._wire.receivers[TO_WORKER]
            await asyncio.gather(*(children.close() for _, children in self._children.values()))

    def _awaits_confirmation(self) -> bool:
        """Return whether a connected submitter has yet to drop an attempt, or a reader to receive its items."""
        if self._output.has_readers():
            return True
        return any(each.is_open for attempt in self._held.values() for each in attempt.watchers.values())

    # -- sessions

    def _on_member(self, member: Member) -> None:
        """Handle a membership change: a submitter was removed, has died, or has come back."""
        client = self._clients.get(member.peer_id)
        if member.peer_id == self._host.node.peer_id:
            self._on_own_change(member)
        if member.is_removed:
            for scope, key in [each for each in self._held if each[0] == ("member", member.peer_id)]:
                self._drop(scope, key)
        if client and not member.is_living:
            self._close(client)
            self._offer()
        elif not client and member.is_living and any(member.peer_id in each.watchers for each in self._held.values()):
            # Prompt it to open a session and collect its attempts. It may have no other reason to do so.
            self._wire.post(member.peer_id, TO_SUBMITTER, b"", RESET, [])

    def _on_own_change(self, own: Member) -> None:
        if not own.is_removed:
            self._on_new_room()  # a removal may have become void
            return
        # The sessions stay, so that a submitter that has yet to hear of the removal gets its jobs back.
        for scope, key in [name for name, attempt in self._held.items() if attempt.status == "running"]:
            self._drop(scope, key)

    def _on_frame(self, peer_id: str, token: bytes, number: int, items: list[Any]) -> None:
        if number == 0 and items and not self._on_hello(peer_id, token, items.pop(0)):
            return
        client = self._clients.get(peer_id)
        if client is None or client.token != token or not client.is_next(number):
            self._wire.post(peer_id, TO_SUBMITTER, token, RESET, [])
            return
        client.room = None
        for item in items:
            self._on_item(client, item)
        if not self._has_new_room:
            self._offer()

    def _on_hello(self, peer_id: str, token: bytes, hello: Any) -> bool:
        """Open a session, and list the attempts of its scope.

        Return False if the "hello" is meant for another run of this worker, or its sender may not act as a member.
        """
        match hello:
            case ["hello", bytes(run), str(shared), *_] if len(shared) <= 200:
                if run != self._run or (member := self._host.members.acting(peer_id)) is None:
                    return False
            case _:
                raise ValueError("a session must begin with a hello")
        if earlier := self._clients.get(peer_id):
            self._close(earlier)
        client = self._clients[peer_id] = _Client(self._wire, peer_id, TO_SUBMITTER, token)
        client.member = member
        client.scope = scope_of(peer_id, shared)
        for (scope, key), attempt in self._held.items():
            if scope == client.scope:
                client.send("held", key, attempt.status == "done")
        client.send("ready", self._run_marker.crashed)
        return True

    def _close(self, client: _Client) -> None:
        client.close()
        del self._clients[client.peer_id]
        self._end_turn(client, False)

    def _on_item(self, client: _Client, item: Any) -> None:
        """Handle one item from a submitter, which is untrusted. Raises ValueError if the item is malformed."""
        match item:
            case ["run", *values]:
                self._start(client, RunRequest.from_wire(values))
            case ["drop", key, *_]:
                self._drop(client.scope, read_key(key), client)
            case ["want", *_]:
                client.wants = True
                client.has_seen_room = False
            case ["pass", bool(wants), claim, *_] if _is_claim(claim):
                client.wants = wants
                client.has_offer = False
                self._end_turn(client, claim)
            case ["watch", key, *_]:
                self._watch(client, read_key(key))
            case ["await", key, *_]:
                self._report_exit(client, read_key(key))
            case ["ping", *_]:
                client.has_seen_room = False  # claims and the verdicts of `allow` change with time
                if client.wants:
                    denied = [route for route in self._services if not self._allows(client, route)]
                    client.send("ping", denied, self._revision)
                client.ping()
            case _:
                check_unknown(item, _KNOWN_ITEMS)

    # -- offers

    def _room_for(self, client: _Client) -> Room:
        """Return the free capacity, with slots only for the routes that this submitter may use."""
        if self._is_stopping or self._host.is_removed() or self._kept_bytes[client.member.peer_id] > _MAX_KEPT_BYTES:
            return Room({}, {})
        room = Room({}, amounts_in(self._host.members.own.labels))
        for route, service in self._services.items():
            if self._allows(client, route):
                room.slots[route] = service.concurrency
        for demand, count in self._demands.items():
            room.take(demand, count)
        return room

    def _allows(self, client: _Client, route: str) -> bool:
        return self._admits(route, client.member.peer_id, client.member.name)

    def _admits(self, route: str, peer_id: str, name: str | None) -> bool:
        """Return whether `allow` admits a member. One without a name is admitted only if everybody is."""
        if (allows := self._services[route].allows) is None:
            return True
        try:
            return name is not None and bool(allows(peer_id, name))
        except Exception:
            logger.exception("The allow function of %s failed, so %s is refused", route, name)
            return False

    def _offer(self) -> None:
        """Make an offer to one of the waiting submitters, unless another one has the turn."""
        if self._turn:
            return
        if not self._host.is_running() and not self._is_stopping:  # a task may use the mesh at once
            self._wire.call_later(_POLL_S, self._offer)
            return
        claimant = next(iter(self._claims), None)
        waiting = [each for each in self._clients.values() if each.wants and not (each.has_offer or each.has_seen_room)]
        # Random order, because with round robin a submitter's turns for one class would use up those for another.
        randomness.source.shuffle(waiting)
        for client in waiting:
            room = self._room_for(client)
            client.has_seen_room = True
            if claimant and claimant is not client:
                room.withhold(self._claims[claimant])
            if client is claimant or any(free > 0 for free in room.slots.values()):
                self._begin_turn(client, room)
                return

    def _begin_turn(self, client: _Client, room: Room) -> None:
        assert self._turn is None, "one submitter at a time has the turn"
        client.has_offer = True
        client.send("offer", room.slots, room.amounts, room.is_idle)
        client.flush()
        timeout = _OFFER_TIMEOUT_S + 2 * (client.member.rtt or 0)
        self._turn = client, self._wire.loop.call_later(timeout, self._skip_turn, client)

    def _skip_turn(self, client: _Client) -> None:
        self._end_turn(client, False)
        self._offer()

    def _end_turn(self, client: _Client, claim: Claim) -> None:
        """End a submitter's turn if it has it, and replace its claim. An unchanged claim keeps its seniority."""
        if self._turn and self._turn[0] is client:
            self._turn[1].cancel()
            self._turn = None
        if self._claims.get(client, claim) != claim:
            del self._claims[client]
            self._on_new_room()
        if claim:
            self._claims[client] = claim

    def _on_new_room(self) -> None:
        """Schedule new offers. All changes of capacity in one iteration of the event loop share them."""
        if not self._has_new_room and not self._is_stopping:
            self._has_new_room = True
            self._wire.loop.call_soon(self._offer_new_room)

    def _offer_new_room(self) -> None:
        self._has_new_room = False
        for client in self._clients.values():
            client.has_seen_room = False
        self._offer()

    # -- attempts

    def _start(self, client: _Client, request: RunRequest) -> None:
        """Start the requested attempt, unless it exists already or no longer fits."""
        key = request.key
        demand = request.demand()
        client.room = client.room or self._room_for(client)
        if (client.scope, key) in self._held:
            self._watch(client, key)
        elif not client.room.fits(demand):
            client.send("report", key, "refused", None, b"")
        else:
            assert not demand.is_alone or self._is_idle(), "a task that has killed workers starts alone"
            assert self._count_working(demand.route) < self._services[demand.route].concurrency, "`concurrency` holds"
            attempt = Attempt(
                client.scope, key, demand, request.timeout, client, self._wire.loop, self._log, self._output
            )
            self._held[client.scope, key] = attempt
            self._demands[demand] += 1
            client.room.take(demand)
            self.working[attempt] = self._context.run(self._wire.loop.create_task, self._work(client, attempt, request))
            if demand.is_alone:
                self._limit_isolation(attempt)

    def _is_idle(self) -> bool:
        return all(each.demand.is_exempt for each in self.working)

    def _count_working(self, route: str) -> int:
        total = 0
        for demand, count in self._demands.items():
            if demand.route == route:
                total += count
        return total

    async def _perform(self, client: _Client, attempt: Attempt, request: RunRequest, trace: str) -> bytes:
        """Build and run the task, here or in a child process, and return its serialized result."""
        author = self._admit_author(client, request)  # first, since building a task runs its code
        route = request.route
        service = self._services[route]
        classes.warn_if_origin_differs(service.cls, request.origin)
        job_id, _, attempt_number = request.key
        attempt_input = AttemptInput(job_id, attempt_number, author, request.fields, request.inputs)
        if service.location:
            with self._threads[route].lease() as thread:
                children = self._children_for(route, service.location)
                return await attempt.process_in_child(children, thread, attempt_input, trace)
        task = attempt_input.build(service.cls)
        task.mesh = self._host.task_mesh
        result = await attempt.process(task, self._threads[route])
        return encode_result(service.cls, result)

    def _children_for(self, route: str, location: ClassLocation) -> Children:
        if route not in self._children:
            service = self._services[route]
            self._children[route] = (service, Children(location, service.max_tasks_per_child))
        return self._children[route][1]

    def _admit_author(self, client: _Client, request: RunRequest) -> str:
        """Check the author of a job that was taken over against ``allow=``, and return the name for `Task.submitter`.

        Raises `Unfit` if the author is not allowed, and ValueError if the signature is invalid.
        """
        if request.signature is None:
            return client.member.name
        route = request.route
        peer_id = authors.UNKNOWN
        name = None
        if request.signature:
            peer_id, name = authors.verify(
                self._host, request.signature, request.key[0], kind_of(route), request.fields
            )
        if not self._admits(route, peer_id, name):
            raise Unfit(f"its allow= does not admit their author, {name or peer_id or 'who is unknown'}")
        return name or peer_id or client.member.name

    async def _work(self, client: _Client, attempt: Attempt, request: RunRequest) -> None:
        """Run an attempt until its code has ended, and then free its capacity."""
        ON_JOB_WAIT.set(partial(self._on_job_wait, attempt))
        with job_span("process", kind_of(request.route), request.key[0], request.trace) as trace:
            await attempt.run(partial(self._perform, client, attempt, request, trace))
        assert attempt.status != "running", "every attempt ends with a report"
        del self.working[attempt]
        if self._awaited and (waiter := self._awaited.pop(attempt, None)):
            waiter.send("exited", attempt.key)
        self._release(attempt.demand)
        if attempt.status == "refused":
            self._drop(client.scope, attempt.key)
        # The outcome counts against its submitter, which gets no more room while it leaves too much here.
        if self._held.get((client.scope, attempt.key)) is attempt:
            submitter_id = client.member.peer_id
            size = len(attempt.outcome) + _KEPT_OVERHEAD_BYTES
            self._charges[attempt] = (submitter_id, size)
            self._kept_bytes[submitter_id] += size
        self._on_new_room()

    def _release(self, demand: Demand) -> None:
        self._demands[demand] -= 1
        if not self._demands[demand]:
            del self._demands[demand]

    def _on_job_wait(self, attempt: Attempt) -> None:
        """Learn that an attempt waits for another job. This may be called from any thread."""
        if not attempt.demand.is_exempt:
            with suppress(RuntimeError):  # a thread may outlive the loop
                self._wire.loop.call_soon_threadsafe(partial(self._relax_isolation, attempt, is_exempt=True))

    def _limit_isolation(self, attempt: Attempt) -> None:
        """Let an isolated attempt admit other jobs in time, since it may be waiting for one of them."""
        timers = [
            self._wire.call_later(blame.ALONE_S, partial(self._relax_isolation, attempt, is_exempt=False)),
            self._wire.call_later(blame.APART_S, partial(self._relax_isolation, attempt, is_exempt=True)),
        ]

        def cancel_timers(_: object) -> None:
            for timer in timers:
                timer.cancel()

        self.working[attempt].add_done_callback(cancel_timers)

    def _relax_isolation(self, attempt: Attempt, *, is_exempt: bool) -> None:
        """Admit ordinary jobs beside an attempt, and with `is_exempt` also a suspect."""
        if attempt in self.working and not attempt.demand.is_exempt:
            self._release(attempt.demand)
            attempt.demand = attempt.demand._replace(is_alone=False, is_exempt=is_exempt)
            self._demands[attempt.demand] += 1
            self._on_new_room()

    def _watch(self, client: _Client, key: Key) -> None:
        """Subscribe a submitter to an attempt's reports. An unknown attempt is reported as returned."""
        if attempt := self._held.get((client.scope, key)):
            attempt.watchers[client.peer_id] = client
            attempt.report(client)
        else:
            client.send("report", key, "returned", None, b"")

    def _report_exit(self, client: _Client, key: Key) -> None:
        """Tell a submitter when an attempt's code has ended. The attempt may have been dropped already."""
        attempt = self._held.get((client.scope, key))
        if attempt is None:
            attempt = next((each for each in self.working if (each.scope, each.key) == (client.scope, key)), None)
        if attempt in self.working:
            self._awaited[attempt] = client
        else:
            client.send("exited", key)

    def _drop(self, scope: Scope, key: Key, asker: _Client | None = None) -> None:
        """Forget an attempt, and abort it if it is running. Watchers other than `asker` learn of the abort."""
        if (attempt := self._held.pop((scope, key), None)) is None:
            return
        if asker:
            attempt.watchers.pop(asker.peer_id, None)
        attempt.abort()
        submitter_id, size = self._charges.pop(attempt, ("", 0))
        if self._kept_bytes[submitter_id] > _MAX_KEPT_BYTES:
            self._on_new_room()
        self._kept_bytes[submitter_id] -= size
        assert self._kept_bytes[submitter_id] >= 0, "an outcome is refunded once"

    async def _expire_outcomes(self) -> None:
        """Periodically drop outcomes that nobody has collected. Its cancellation also reveals that the loop ends."""
        with suppress(asyncio.CancelledError):
            while True:
                await asyncio.sleep(_EXPIRY_ROUND_S)
                self._expire()
        # The end of `asyncio.run` cancels all tasks, also the attempts. That is a failure only of one that caused it.
        self.begin_stop()
        for attempt in self.working:
            attempt.fail_if_exiting()
            attempt.end("returned")

    def _expire(self) -> None:
        oldest = self._wire.loop.time() - KEEP_S
        for scope, key in [name for name, attempt in self._held.items() if attempt.ended_at < oldest]:
            self._drop(scope, key)
        self._kept_bytes = +self._kept_bytes  # removes the counts of zero


def _is_claim(claim: object) -> bool:
    return isinstance(claim, bool) or (isinstance(claim, list) and all(isinstance(each, str) for each in claim))
