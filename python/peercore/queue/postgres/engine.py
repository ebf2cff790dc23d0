"""Runs a queue's operations on a thread of its own, so that any event loop and any thread may call them.

An asyncpg connection belongs to one event loop, so the engine runs its own. A caller appends a `_PendingCall` to the
reading or the writing `_Lane`, and gets a future. On the engine's thread, `_serve` takes the calls from the lane,
`_run_next` groups them into batches, and `_resolve` passes the results back to the callers' loops.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import functools
import json
import sqlite3
import threading
import time
import weakref
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Concatenate

import asyncpg

from peercore import _core
from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.outbox.store import Claim, ClaimRequest, Generation, Verdict
from peercore.postgres.libpq import ServerUrl
from peercore.postgres.server import LoginRefused, Loop, Server, ServerReplaced, Unavailable, check_real_threads
from peercore.queue.engine import BlockingCall, Call, NewMessage
from peercore.queue.options import QueueOptions
from peercore.queue.postgres import admission, due_index, leases, plain_claim, promotion, reads, writes
from peercore.queue.postgres.session import QueueSession

logger = get_logger("services.persistent_offline_queue")

_MAX_BATCH_MESSAGES = 1000
_MAX_BATCH_BYTES = 2**23
_ROOM_POLL_S = 0.1  # how often blocked enqueues are retried, since another process may make room
_RECONNECT_S = 0.5  # the delay before the listening connection is reopened
_PING_S = 5.0  # the interval between checks of that connection
_SHARED_POLL_S = 0.5  # replaces listening where a pooler's other clients would get the notifications
_MAX_DEADLOCKS = 3  # how many times a batch is retried after a deadlock

_inherited: list[PostgresEngine] = []
"""The parent's engines, in a forked child. Collecting one would take its sockets out of the shared epoll."""


class _Kind(Enum):
    READ = auto()  # on the reader's connection; the others are on the writer's
    CHECK = auto()  # changes nothing
    WRITE = auto()
    BATCH = auto()  # a write that takes the arguments of many calls, and returns a result or an exception for each


@dataclass(eq=False, slots=True)
class _PendingCall:
    """One call: an operation with its arguments, and the future of its result."""

    kind: _Kind
    operation: Callable[..., Coroutine[Any, Any, Any]]
    args: tuple[Any, ...] = ()
    message_ids: Sequence[str] = ()  # a batch has at most one call for each message
    size: int = 0  # the length of an enqueue's payload
    future: Any = None
    started: bool = False
    cancelled: bool = False
    blocked_at: float | None = None  # the monotonic time at which an enqueue first found the queue full

    def cancel(self) -> bool:
        """Withdraw the call; True if it will never run. The engine sets `started` before it reads `cancelled`."""
        self.cancelled = True
        return not self.started

    def result(self, timeout: float) -> Any:
        """Wait for a call that `_start_blocking` made. Raises TimeoutError, and may be retried."""
        if not concurrent.futures.wait([self.future], timeout).done:
            raise TimeoutError(f"no response within {timeout:g} s")
        return self.future.result()


class _Lane:
    """A session and the calls that wait for it."""

    def __init__(self, session: QueueSession) -> None:
        self.session = session
        self.calls: deque[_PendingCall] = deque()
        self.blocked: list[_PendingCall] = []  # enqueues that wait for room
        self.wakeup = asyncio.Event()


def _method[**P, T](
    kind: _Kind, operation: Callable[Concatenate[QueueSession, P], Coroutine[Any, Any, T]]
) -> Callable[Concatenate[PostgresEngine, P], Call[T]]:
    """Return a method that starts `operation`, and has its parameters and its result."""
    return lambda self, /, *args, **kwargs: self._start(
        _PendingCall(kind, functools.partial(operation, **kwargs), args)
    )


class PostgresEngine:
    """An `Engine` with three connections: one writes, one reads, and one listens once there is a worker.

    `due_index` opens a fourth while it builds its index.

    on_change: called on the engine's thread with the recipients that have news from another queue, or None for any.
    owner: the engine closes when this is collected.
    """

    def __init__(
        self, url: ServerUrl, options: QueueOptions, on_change: Callable[[list[str] | None], None], owner: object
    ) -> None:
        check_real_threads("a queue on PostgreSQL")
        self._url = url
        self._options = options
        self._on_change = on_change
        self._server = Server(url, options.read_only)
        self._writer = _Lane(QueueSession(self._server, options, writes=True))
        self._reader = _Lane(QueueSession(self._server, options, writes=False))
        self._counters = Counter(dict.fromkeys(_core.QUEUE_COUNTERS, 0))
        self._reported: set[int] = set()  # unreadable rows
        self._unreported: deque[str] = deque()
        self._displaced: deque[int] = deque()  # the counts that `take_displaced` has yet to return
        self._waking_loop: asyncio.AbstractEventLoop | None = None
        self._listens = asyncio.Event()
        self._is_closing = self._is_forked = self._login_was_refused = False
        self._closed: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._closed.set_running_or_notify_cancel()
        self._loop = Loop()
        self._thread = threading.Thread(target=self._run, name="peercore-postgres", daemon=True)
        self._finalizer = weakref.finalize(owner, self._stop)
        self._thread.start()
        reset_after_fork(self, PostgresEngine._forked)

    # -- on the callers' threads

    open = _method(_Kind.CHECK, writes.check)
    sweep_orphans = _method(_Kind.CHECK, writes.sweep_orphans)
    set_peer = _method(_Kind.WRITE, writes.set_peer)
    promote = _method(_Kind.WRITE, promotion.promote)
    expire = _method(_Kind.WRITE, writes.expire)
    cleanup = _method(_Kind.WRITE, writes.cleanup)
    purge = _method(_Kind.WRITE, writes.purge)
    replay = _method(_Kind.WRITE, writes.replay)
    import_records = _method(_Kind.WRITE, writes.import_records)
    compact = _method(_Kind.WRITE, writes.compact)
    peer_online = _method(_Kind.WRITE, leases.peer_online)
    take_due = _method(_Kind.WRITE, leases.take_due)
    renew = _method(_Kind.WRITE, leases.renew)
    pending = _method(_Kind.READ, reads.pending)
    pending_rows = _method(_Kind.READ, reads.pending_rows)
    all_pending_rows = _method(_Kind.READ, reads.all_pending_rows)
    fetch = _method(_Kind.READ, reads.fetch)
    fetch_any = _method(_Kind.READ, reads.fetch_any)
    due = _method(_Kind.READ, reads.due)
    find = _method(_Kind.READ, reads.find)
    dead = _method(_Kind.READ, reads.dead)
    attempts = _method(_Kind.READ, reads.attempts)
    records = _method(_Kind.READ, reads.records)
    attempt_records = _method(_Kind.READ, reads.attempt_records)
    peer_records = _method(_Kind.READ, reads.peer_records)
    count = _method(_Kind.READ, reads.count)
    totals = _method(_Kind.READ, reads.totals)
    stats = _method(_Kind.READ, reads.stats)
    size = _method(_Kind.READ, reads.size)

    def enqueue(self, message: NewMessage, at: int | None) -> Call[str]:
        message_id = message.message_id or _core.new_message_id()
        stored = admission.to_stored(self._options, time.time() if at is None else at / 1e6, message_id, message)
        call = _PendingCall(_Kind.BATCH, admission.enqueue, (stored, at), (message_id,), len(message.payload))
        return self._start(call)

    def complete(self, leases: list[_core.Lease], at: int | None) -> Call[list[str]]:
        owners = {lease.message.message_id: lease.owner for lease in leases}
        return self._start(_PendingCall(_Kind.BATCH, plain_claim.complete_and_claim, (owners, at), [*owners]))

    def claim(self, owner: str, request: ClaimRequest, at: int | None) -> Call[Claim]:
        args = plain_claim.Claiming(owner, request, at)
        if plain_claim.suits(self._writer.session, args):
            return self._start(_PendingCall(_Kind.BATCH, plain_claim.complete_and_claim, args))
        return self._start(_PendingCall(_Kind.WRITE, leases.claim, args))

    def release(self, owner: str, ids: list[str]) -> Call[int]:
        return self._start(_PendingCall(_Kind.BATCH, leases.release, (owner, ids), ids))

    def mark_delivered(self, message_id: str, at: int | None, generation: Generation | None = None) -> Call[None]:
        if generation is not None:
            return self._start_batched(writes.mark_generation_delivered, (message_id, at, generation))
        return self._start_batched(writes.mark_delivered, (message_id, at))

    def mark_failed(
        self,
        message_id: str,
        error: str,
        at: int | None,
        *,
        owner: str = "",
        jitter: float = 0.0,
        final: bool = False,
        generation: Generation | None = None,
        is_refusal: bool = False,
    ) -> Call[Verdict]:
        call = (message_id, error, owner, at, jitter, final, is_refusal, generation)
        return self._start_batched(writes.mark_failed, call)

    def postpone(
        self,
        message_id: str,
        owner: str,
        delay_s: float,
        at: int | None,
        generation: Generation | None = None,
        error: str = "",
        is_refusal: bool = False,
    ) -> Call[bool]:
        return self._start_batched(writes.postpone, (message_id, owner, delay_s, at, error, is_refusal, generation))

    def blocking_open(self) -> BlockingCall[None]:
        return self._start_blocking(_Kind.CHECK, writes.check)

    def blocking_totals(self) -> BlockingCall[dict[str, int]]:
        return self._start_blocking(_Kind.READ, reads.totals)

    def blocking_size(self) -> BlockingCall[int]:
        return self._start_blocking(_Kind.READ, reads.size)

    def withdraw(self, ticket: _PendingCall | None) -> bool:
        return ticket is not None and ticket.cancel()

    def _start_batched[Args: tuple[Any, ...], T](
        self, operation: Callable[[QueueSession, list[Args]], Coroutine[Any, Any, list[T]]], args: Args
    ) -> Call[T]:
        return self._start(_PendingCall(_Kind.BATCH, operation, args, args[:1]))

    def _start(self, call: _PendingCall) -> Call[Any]:
        loop = asyncio.get_running_loop()
        call.future = loop.create_future()
        self._submit(call)
        if self._waking_loop is not loop:  # after this iteration of the loop, so that all its calls share a commit
            self._waking_loop = loop
            loop.call_soon(self._wake)
        return call.future, call

    def _start_blocking[T](
        self, kind: _Kind, operation: Callable[[QueueSession], Coroutine[Any, Any, T]]
    ) -> BlockingCall[T]:
        self._submit(call := _PendingCall(kind, operation, future=concurrent.futures.Future()))
        self._wake()
        return call

    def _submit(self, call: _PendingCall) -> None:
        if self._is_forked:
            raise RuntimeError("this queue was opened before the process was forked; make a new one in the child")
        if self._options.read_only and call.kind in (_Kind.WRITE, _Kind.BATCH):
            raise sqlite3.OperationalError(f"attempt to write a readonly database: {self._url}")
        (self._reader if call.kind is _Kind.READ else self._writer).calls.append(call)
        if self._is_closing and call.cancel():
            raise self._closed_error()

    def _wake(self) -> None:
        self._waking_loop = None
        for lane in (self._writer, self._reader):
            if lane.calls or self._is_closing:
                self._on_loop(lane.wakeup.set)

    def _on_loop(self, function: Callable[[], None]) -> None:
        if not self._is_forked:
            with contextlib.suppress(RuntimeError):  # the engine's loop is closed
                self._loop.call_soon_threadsafe(function)

    def listen(self) -> None:
        self._on_loop(self._listens.set)

    def now(self) -> float:
        return time.monotonic() + self._writer.session.clock_offset

    def counters(self) -> dict[str, int]:
        return dict(self._counters)

    def take_unreadable(self) -> Iterable[str]:
        with contextlib.suppress(IndexError):
            while True:
                yield self._unreported.popleft()

    def take_displaced(self) -> int:
        count = 0
        with contextlib.suppress(IndexError):
            while True:
                count += self._displaced.popleft()
        return count

    def close(self) -> Call[None]:
        self._stop()
        return asyncio.wrap_future(self._closed), None

    def finish(self) -> None:
        self._stop()
        self._thread.join()

    def _stop(self) -> None:
        self._is_closing = True
        self._wake()

    def _forked(self) -> None:
        self._is_forked = True
        _inherited.append(self)

    def _closed_error(self) -> sqlite3.Error:
        return sqlite3.ProgrammingError(f"the queue was closed: {self._url}")

    # -- on the engine's thread

    def _run(self) -> None:
        try:
            self._loop.run_until_complete(self._serve_all())
        finally:
            self._finalizer.detach()
            self._loop.close()
            self._closed.set_result(None)

    async def _serve_all(self) -> None:
        listening = asyncio.ensure_future(self._keep_listening())
        following = asyncio.ensure_future(self._server.follow_name())
        indexing = asyncio.ensure_future(due_index.keep_building(self._server, self._writer.session))
        await asyncio.gather(self._serve(self._writer), self._serve(self._reader))
        for task in (listening, following, indexing):
            task.cancel()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

    async def _serve(self, lane: _Lane) -> None:
        while lane.calls or not self._is_closing:
            if not lane.calls:
                timer = self._loop.call_later(_ROOM_POLL_S, lane.wakeup.set) if lane.blocked else None
                await lane.wakeup.wait()
                if timer is not None:
                    timer.cancel()
            lane.wakeup.clear()
            waiting = deque([*lane.blocked, *_drain(lane.calls)])
            lane.blocked = []
            try:
                while waiting:
                    if not lane.session.is_open:
                        await self._open(lane.session)
                    with contextlib.suppress(ServerReplaced):
                        await self._run_next(lane, waiting)
            except Exception as error:  # fail all waiting calls, or each would wait for the same error
                _resolve((call, type(error)(*error.args)) for call in (*waiting, *_drain(lane.calls)))
        _resolve((call, self._closed_error()) for call in lane.blocked)
        lane.session.abort()

    async def _open(self, session: QueueSession) -> None:
        try:
            await session.open()
        except LoginRefused as error:
            if session.queue_id and not self._login_was_refused:  # a worker that logged an outage would not log this
                self._login_was_refused = True
                logger.error("%s", error)
            raise
        self._login_was_refused = False

    async def _run_next(self, lane: _Lane, waiting: deque[_PendingCall]) -> None:
        """Run the first call, with those behind it that concern other messages and can share a statement."""
        groups: dict[object, list[_PendingCall]] = {}
        ids: set[str] = set()
        size = 0
        while waiting and len(ids) < _MAX_BATCH_MESSAGES and size < _MAX_BATCH_BYTES:
            call = waiting[0]
            if groups and (call.kind is not _Kind.BATCH or not ids.isdisjoint(call.message_ids)):
                break
            waiting.popleft().started = True
            if call.cancelled:
                self._counters["withdrawn"] += 1
                continue
            groups.setdefault(call.operation, []).append(call)
            if call.kind is not _Kind.BATCH:
                break
            if isinstance(call.args, plain_claim.Claiming):  # it has to see the effects of all earlier calls
                groups[call.operation] = groups.pop(call.operation)
                break
            ids.update(call.message_ids)
            size += call.size
        batches = deque(groups.values())
        try:
            while batches:
                outcomes = await self._run_batch(lane, batches[0])
                last = batches.popleft()[-1]
                if outcomes and outcomes[-1][1] is plain_claim.DECLINED:
                    outcomes.pop()
                    batches.append([replace(last, kind=_Kind.WRITE, operation=leases.claim)])
                _resolve(outcomes)
        finally:
            waiting.extendleft(call for batch in reversed(batches) for call in reversed(batch))

    async def _run_batch(
        self, lane: _Lane, calls: list[_PendingCall], deadlocks: int = 0
    ) -> list[tuple[_PendingCall, Any]]:
        """Return the calls that have ended, each with its result or exception. Raises Unavailable."""
        kind = calls[0].kind
        operation = calls[0].operation
        session = lane.session
        session.counted.clear()
        session.expired.clear()
        try:
            if kind is _Kind.BATCH:
                batch = operation(session, [_arguments(call) for call in calls])
                results = await session.run(batch, sum(call.size for call in calls))
            else:
                results = [await session.run(operation(session, *calls[0].args))]
        except Unavailable:
            raise
        except Exception as error:
            if isinstance(error.__cause__, asyncpg.DeadlockDetectedError) and deadlocks < _MAX_DEADLOCKS:
                return await self._run_batch(lane, calls, deadlocks + 1)
            is_locked = isinstance(error.__cause__, asyncpg.LockNotAvailableError)
            self._counters["busy_waits"] += is_locked
            if len(calls) == 1 or is_locked:
                return [(call, error) for call in calls]
            half = len(calls) // 2  # so that a message which the server refuses fails alone
            return await self._run_batch(lane, calls[:half]) + await self._run_batch(lane, calls[half:])
        self._update_counters(session, len(calls) if kind in (_Kind.WRITE, _Kind.BATCH) else 0)
        if session.expired:
            self._options.expiry_watch.report(session.expired)
        if operation is not admission.enqueue:
            if lane.blocked:
                lane.wakeup.set()  # the write may have made room
            return list(zip(calls, results, strict=True))
        ended = []
        for call, refusal in zip(calls, results, strict=True):
            if isinstance(refusal, admission.NoRoomYet):
                self._counters["blocked"] += call.blocked_at is None
                call.blocked_at = call.blocked_at or time.monotonic()
                call.started = False  # the caller may withdraw it again
                lane.blocked.append(call)
            else:
                ended.append((call, refusal or call.message_ids[0]))
        return ended

    def _update_counters(self, session: QueueSession, committed_calls: int) -> None:
        counters = self._counters
        if displaced := session.counted.pop("displaced", 0):
            self._displaced.append(displaced)
        counters.update(session.counted)
        counters["commits"] += committed_calls > 0
        counters["largest_batch"] = max(counters["largest_batch"], committed_calls)
        for row_id in session.unreadable.keys() - self._reported:
            self._reported.add(row_id)
            self._unreported.append(session.unreadable[row_id])
            counters["corrupt"] += 1
        session.unreadable.clear()

    async def _keep_listening(self) -> None:
        """Pass other queues' notifications to `on_change`, from the first call of `listen` on. Reconnect as needed."""
        await self._listens.wait()
        session = QueueSession(self._server, self._options, writes=False)
        while True:
            try:
                await self._open(session)
                if session.backend.is_shared:
                    await self._poll(session)
                    continue
                lost = asyncio.Event()
                session.connection.add_termination_listener(lambda _, lost=lost: lost.set())
                await session.run(session.connection.add_listener(session.channel, self._notified))
                self._on_change(None)  # whatever came while nobody listened
                while session.is_open:
                    timer = self._loop.call_later(_PING_S, lost.set)
                    await lost.wait()
                    timer.cancel()
                    lost.clear()
                    await session.run(writes.check(session))
            except sqlite3.Error:  # workers report an outage when they poll
                await asyncio.sleep(_RECONNECT_S)
            finally:
                session.abort()

    async def _poll(self, session: QueueSession) -> None:
        """Wake the workers periodically until the server restarts. This replaces LISTEN behind a connection pooler."""
        session.abort()  # an idle connection could occupy one of the pooler's server processes
        while session.backend.server_started == self._server.started:
            self._on_change(None)
            await asyncio.sleep(_SHARED_POLL_S)

    def _notified(self, _connection: object, process_id: int, _channel: str, payload: str) -> None:
        """Handle a notification, unless our own writer sent it. The queue tells its own workers directly."""
        writer = self._writer.session
        if not (writer.is_open and writer.backend.process_id == process_id):
            self._on_change(json.loads(payload) if payload else None)


def _arguments(call: _PendingCall) -> tuple[Any, ...]:
    """Return a call's arguments. For a blocked enqueue, advance its time `at` by how long it has waited."""
    if call.blocked_at is None or call.args[1] is None:
        return call.args
    return call.args[0], call.args[1] + round((time.monotonic() - call.blocked_at) * 1e6)


def _drain(calls: deque[_PendingCall]) -> list[_PendingCall]:
    return [calls.popleft() for _ in range(len(calls))]


def _resolve(outcomes: Iterable[tuple[_PendingCall, Any]]) -> None:
    """Give calls their results or exceptions, waking each loop once."""
    by_loop: dict[asyncio.AbstractEventLoop, list[tuple[Any, Any]]] = {}
    for call, outcome in outcomes:
        if isinstance(call.future, concurrent.futures.Future):
            _complete_futures([(call.future, outcome)])
        else:
            by_loop.setdefault(call.future.get_loop(), []).append((call.future, outcome))
    for loop, futures in by_loop.items():
        with contextlib.suppress(RuntimeError):  # that loop was closed
            loop.call_soon_threadsafe(_complete_futures, futures)


def _complete_futures(futures: list[tuple[Any, Any]]) -> None:
    for future, outcome in futures:
        if not future.done():
            (future.set_exception if isinstance(outcome, Exception) else future.set_result)(outcome)
