"""Decides when a `ServiceRegistry` is saved, and on which thread.

A save rewrites the whole file. That is too slow for an event loop, and too expensive for every heartbeat. There are
therefore three ways to save:

- A caller that is not on an event loop saves on its own thread, with `save_now`.
- A caller on an event loop uses `submit` or `run`. A background thread makes one save for all queued requests.
- A timer thread saves heartbeats, retries on a full disk, and saves changes that a dead worker left in the shared log.

The timer saves the heartbeats of a small registry once per interval. In a registry with over 100 agents, the native
store gives each heartbeat a deadline (see ``save_deadlines.hpp``), and the timer waits for the earliest one.

Hooks at the end of the module also save before a fork and at exit.
"""

from __future__ import annotations

import _thread
import asyncio
import atexit
import contextlib
import math
import os
import threading
import time
import weakref
from collections.abc import Callable
from enum import Enum
from typing import NamedTuple
lazy from pathlib import Path

from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.base.marked_lock import MarkedLock, thread_sleep
from peercore.registry.agent_table import AgentTable

logger = get_logger("services.registry")

HEARTBEAT_SAVE_INTERVAL_S = 1.0
"""Heartbeats cause at most one save in this time."""
# In large registries, the interval grows to this multiple of the CPU time of a save.
_SAVE_TIMES = 20
_GRACE_INTERVALS = 2  # how many save intervals another worker gets to save its own log records
# Deadlines are on the wall clock. If that stands still or is set back, this ends the wait for another worker's save.
_MAX_WATCH_S = 20.0
_MAX_SMALL_AGENTS = 1000  # larger registries pause under a steady stream of changes, since a save each costs too much
_BURST_SAVES = 10  # the saves that need no pause. They are a token bucket, which regains one for each pause's length
_PAUSE_S = 1.0  # the longest pause between two saves
# Smaller registries pause for proportionally less, because a process that a signal kills leaves its changes unsaved.
_FULL_PAUSE_AGENTS = 10_000
_EXIT_POLL_S = 0.05


class Task(Enum):
    """Work for the background thread. In one batch, saves come before reloads."""

    SAVE = "save"
    SAVE_SOON = "save soon"
    """A save that nobody waits for. In a large registry it pauses after a burst of such saves."""
    RELOAD = "reload"
    WAIT = "wait"
    """Only waits for earlier tasks."""


class _Request(NamedTuple):
    task: Task
    finish: Callable[[bool], None]


class BackgroundSaves:
    """Runs the saves and reloads of one table, one at a time.

    The background thread exists only while it has work, and the interpreter waits for it before exiting. The class is
    thread-safe. If a signal handler interrupts a call on the same table, its own calls do not wait, and the background
    thread does their work afterwards.

    With `retries`, a save that found the disk full is repeated until it succeeds. With `pauses`, a large registry
    pauses between saves that nobody waits for, once it has made a burst of them.
    """

    def __init__(self, table: AgentTable, *, retries: bool, pauses: bool) -> None:
        self._table = table
        self._retries = retries
        self._pauses = pauses
        self._renew()
        _live[id(self)] = self
        # A reference cycle would keep the table attached to the log until the next garbage collection.
        watch = weakref.WeakMethod(self._watch)
        table.on_unsaved = lambda position: None if (method := watch()) is None else method(position)
        reset_after_fork(self, BackgroundSaves._after_fork)

    def _renew(self) -> None:
        """Initialize the state that belongs to threads, which a forked child must not inherit."""
        self._save_lock = MarkedLock()
        self._waiting: list[_Request] = []
        self._thread: threading.Thread | None = None
        self.heartbeats_unsaved = False
        self._heartbeats_due = 0.0  # monotonic; valid while `heartbeats_unsaved` is true
        self._save_cpu_s = 0.0
        self._burst_refilled = 0.0  # monotonic; when a whole burst of saves is allowed again
        self._pause_ends = 0.0
        self._pause_gate: threading.Lock | None = None  # released to end the pause early
        self._timer: object | None = None  # a token that identifies the current timer thread
        self._watched = 0  # a log position that its writer is expected to save, or 0
        self._watch_ends = 0.0  # when this process stops waiting for that, and saves it

    @property
    def path(self) -> Path:
        """The file that is written."""
        return self._table.path

    # -- by a timer

    def note_heartbeat(self) -> None:
        """Have a timer save the heartbeats. Needed only while `heartbeats_unsaved` is false."""
        with self._table.lock:
            self._heartbeats_due = time.monotonic() + self._table.heartbeat_delay()
            self.heartbeats_unsaved = True
            if self._start_timer():
                return
        self.submit(Task.SAVE)

    def _interval(self) -> float:
        return max(HEARTBEAT_SAVE_INTERVAL_S, _SAVE_TIMES * self._save_cpu_s)

    def _watch(self, position: int) -> None:
        """Save the log up to `position` if its writers do not. One that ends with `os._exit` leaves that to others."""
        if not self._watched:
            with self._table.lock:
                self._watched, self._watch_ends = position, time.monotonic() + _GRACE_INTERVALS * self._interval()
                self._start_timer()

    def _start_timer(self) -> bool:
        """Start the timer thread if necessary, and return whether it runs. The caller holds the table's lock."""
        if self._timer is None:
            self._timer = object()
            try:
                # Under gevent the timer is a greenlet that outlives a fork, which `threading` could not cope with.
                _thread.start_new_thread(self._run_timer, (self._timer, time.sleep))
            except RuntimeError:  # the interpreter is ending, or there are too many threads
                self._timer = None
        return self._timer is not None

    def _run_timer(self, timer: object, sleep: Callable[[float], None]) -> None:
        """Save what is due until nothing waits. The interpreter does not wait for this thread: the exit hook saves.

        It starts no other thread. If gevent has patched them since, that would be a greenlet which ends with this one.
        """
        thread_sleep.set(sleep)
        while self._timer is timer:
            sleep(self._interval())
            if self._timer is timer and 0 < (delay := self._heartbeat_delay()) < self._interval():
                sleep(delay)  # the next tick would be too late
            if self._timer is not timer:  # this is a forked child
                return
            if self._is_overdue() or self._heartbeat_delay() <= 0 or self._waits_for_room():
                self._perform({Task.SAVE})
            with self._table.lock:
                if not (self._watched or self.heartbeats_unsaved or self._waits_for_room()):
                    self._timer = None

    def _is_overdue(self) -> bool:
        """Return whether the watched log records are unsaved after their grace period and their deadlines.

        The watch ends when they are saved or overdue.
        """
        if not self._watched or time.monotonic() < self._watch_ends:
            return False
        # The log is read first, so that a save in the meantime cannot make its records look urgent.
        may_wait = not self._table.log_has_unsaved_changes() and self._table.heartbeat_delay() > 0
        is_saved = self._table.last_saved() >= self._watched
        if may_wait and not is_saved and time.monotonic() < self._watch_ends + _MAX_WATCH_S:
            return False
        self._watched = 0
        if is_saved:
            self._table.report_unsaved()  # calls may have found later records meanwhile
            return False
        return self._table.follows and self._table.last_unsaved() != 0 and os.path.isdir(self.path.parent)

    def _heartbeat_delay(self) -> float:
        """Return the seconds until this worker has to save its heartbeats, or infinity if it has none."""
        if not self._has_heartbeats():
            return math.inf
        with self._table.lock:
            # A later heartbeat can bring the deadline forward, but a wall clock that is set back must not postpone it.
            self._heartbeats_due = min(self._heartbeats_due, time.monotonic() + self._table.heartbeat_delay())
            return self._heartbeats_due - time.monotonic()

    def _has_heartbeats(self) -> bool:
        """Whether heartbeats wait to be saved. Those of a folder that was deleted are dropped."""
        if self.heartbeats_unsaved and not os.path.isdir(self.path.parent):
            self.heartbeats_unsaved = False
        return self.heartbeats_unsaved

    def _waits_for_room(self) -> bool:
        return self._retries and self._table.unsaved and self._table.disk_full

    # -- in the background thread

    def submit(self, task: Task, finish: Callable[[bool], None] = lambda saved: None) -> None:
        """Queue `task` for the background thread, which then calls `finish` with whether all changes are saved.

        A save in progress does not satisfy the request, because it may lack the latest change.
        """
        with self._table.lock:  # also while the thread is started, so that no signal handler waits for it meanwhile
            self._waiting.append(_Request(task, finish))
            if task is not Task.SAVE_SOON and (gate := self._pause_gate) is not None:
                with contextlib.suppress(RuntimeError):  # an earlier request has released it
                    gate.release()
            if self._thread is not None:
                return
            self._thread = threading.Thread(
                target=self._work, args=(self._pauses,), name="peercore registry save", daemon=False
            )
            try:
                self._thread.start()
                return
            except RuntimeError:  # the interpreter is ending, or there are too many threads
                self._thread = threading.current_thread()
        self._work()

    async def run(self, task: Task) -> bool:
        """Queue `task`, wait for it, and return whether all changes are saved. Cancelling does not stop the task."""
        loop = asyncio.get_running_loop()
        done: asyncio.Future[bool] = loop.create_future()

        def resolve(saved: bool) -> None:
            if not done.done():
                done.set_result(saved)

        def finish(saved: bool) -> None:
            with contextlib.suppress(RuntimeError):  # the loop is closed: the waiter is gone
                loop.call_soon_threadsafe(resolve, saved)

        self.submit(task, finish)
        return await done

    def _pause(self) -> None:
        """Let changes gather until the pause is over, a caller waits, or the interpreter exits."""
        ends = self._pause_ends
        gate = threading.Lock()  # a plain one, which a signal handler may release
        gate.acquire()
        self._pause_gate = gate
        with self._table.lock:
            if {each.task for each in self._waiting} != {Task.SAVE_SOON}:
                return
        # The interpreter waits for this thread before it runs the exit hooks, so those cannot wake it.
        while time.monotonic() < ends and threading.main_thread().is_alive() and not gate.acquire(timeout=_EXIT_POLL_S):
            pass

    def _work(self, may_pause: bool = False) -> None:
        """Perform the queued requests in batches, until the queue is empty."""
        while True:
            is_paced = may_pause and len(self._table) > _MAX_SMALL_AGENTS
            if is_paced:
                self._pause()
            with self._table.lock:
                batch, self._waiting = self._waiting, []
                if not batch:
                    self._thread = None
                    return
            tasks = {each.task for each in batch}
            began = time.monotonic()
            saved = False
            try:
                saved = self._perform(tasks)
            except Exception:  # or the waiters, and the interpreter's exit, would hang
                logger.exception("%s: saving or reloading the agents failed", self.path)
            if is_paced and tasks == {Task.SAVE_SOON}:
                self._count_save(began)
            for each in batch:
                each.finish(saved)

    def _count_save(self, began: float) -> None:
        """Take a finished save from the burst. Its own duration refills nothing, or slow saves would never pause."""
        pause_s = _PAUSE_S * min(1.0, len(self._table) / _FULL_PAUSE_AGENTS)
        self._burst_refilled = time.monotonic() + max(0.0, self._burst_refilled - began) + pause_s
        self._pause_ends = self._burst_refilled - (_BURST_SAVES - 1) * pause_s

    def _perform(self, tasks: set[Task]) -> bool:
        """Perform `tasks`, and return whether all changes were saved at the moment when they finished."""
        with self._save_lock:
            if tasks & {Task.SAVE, Task.SAVE_SOON}:
                self.heartbeats_unsaved = False
                began = time.thread_time()
                self._table.save()
                self._save_cpu_s = time.thread_time() - began
            if Task.RELOAD in tasks:
                self._table.load()
            if self._waits_for_room():
                with self._table.lock:
                    self._start_timer()
            return not self._table.unsaved

    # -- in the caller's thread

    def save_now(self) -> bool:
        """Save on this thread, and return whether it succeeded. If that would deadlock, save in the background."""
        if not self._inside():
            return self._perform({Task.SAVE})
        self.submit(Task.SAVE)
        return not self._table.unsaved

    def load_now(self) -> None:
        """Forget the agents and read the file again, in this thread."""
        self.wait()
        self._perform({Task.RELOAD})

    def before_fork(self) -> None:
        """Save the changes that exited children left in the log.

        The master process of a pre-forking server never calls the registry, but it does fork to replace its workers.
        """
        if on_event_loop() or self._inside() or not self._table.log_has_unsaved_changes():
            return
        if not self._table.is_being_saved():  # a fork must not wait for another writer
            self.save_now()

    def wait(self) -> None:
        """Wait until the background thread is done, unless that would deadlock."""
        if self._inside() or self._thread is None or self._thread is threading.current_thread():
            return
        gate = threading.Lock()  # a plain one: releasing it cannot block the background thread
        gate.acquire()
        self.submit(Task.WAIT, lambda saved: gate.release())
        gate.acquire()

    def flush(self) -> bool:
        """Wait for background work, save what is still unsaved, and return whether the file is up to date."""
        self.wait()
        if not self._inside():
            with self._save_lock:  # the timer may be saving
                pass
        waiting = self._table.unsaved or self._has_heartbeats() or self._table.log_has_unsaved_changes()
        return not waiting or self.save_now()

    def close(self) -> None:
        """Save what waits, and leave the shared log."""
        self.flush()
        self._table.close()

    def _inside(self) -> bool:
        """Return whether this thread holds one of the locks, as in a signal handler. Waiting would then deadlock."""
        return self._save_lock.mine() or self._table.lock.mine()

    def _after_fork(self) -> None:
        """Forget the thread, which the child does not have, and its work, which the parent does."""
        self._renew()
        self._table.after_fork()


def on_event_loop() -> bool:
    """Whether this thread runs an event loop, which a save must not block."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


_live: weakref.WeakValueDictionary[int, BackgroundSaves] = weakref.WeakValueDictionary()
"""All instances by `id`. A WeakSet cannot be iterated while another thread adds to it."""


def others_on(path: Path) -> list[BackgroundSaves]:
    """Return this process's instances that save to `path`. Wait for them before reading the file."""
    return [saves for saves in _all() if saves.path == path]


def _all() -> list[BackgroundSaves]:
    return [saves for reference in _live.valuerefs() if (saves := reference()) is not None]


def _before_fork() -> None:
    for saves in _all():
        saves.before_fork()


os.register_at_fork(before=_before_fork)


@atexit.register
def _close_all() -> None:
    for saves in _all():
        saves.close()
