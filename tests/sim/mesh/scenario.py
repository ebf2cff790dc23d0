"""One scripted scenario as an ordinary test, with real `Mesh` objects in virtual time. See `simulated` and `Team`."""

from __future__ import annotations

import asyncio
import gc
import inspect
import itertools
import logging
import multiprocessing
import operator
import sys
import tempfile
import traceback
import warnings
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from typing import Any

import pytest

from peercore import Mesh
from peercore.base import clock
from tests.sim.mesh import disk
from tests.sim.mesh.network import Line, Network
from tests.sim.mesh.process import Process, waits_of
from tests.sim.mesh.world import ORIGIN, Event, Loop, World, running_loop

_LINE = Line(delay_s=0.001)
_POLL_S = 0.01
_REAL_LIMIT_S = 240.0
"""Below pytest's own limit, which would end the whole run."""
_EVENTS_SHOWN = 40
_OWN: Any = object()
"""Stands for the folder that belongs to a host."""


def simulated(test: Any = None, *, seed: int = 0, limit_s: float = 3600.0) -> Any:
    """Make a test of an async function, whose parameter `team` gets a `Team`. Other parameters are pytest's.

    It runs in a forked process, so what it changes is gone afterwards. It also fails if it takes more than `limit_s`
    virtual seconds, and if anything is left in `Team.errors` after all members have stopped.
    """
    if test is None:
        return partial(simulated, seed=seed, limit_s=limit_s)

    @wraps(test)
    def run(**arguments: Any) -> None:
        # In memory, since the simulated disk decides what a sync takes.
        with tempfile.TemporaryDirectory(prefix="sim-", dir="/dev/shm" if Path("/dev/shm").is_dir() else None) as root:
            failure = _in_child(lambda: Team(World(seed), Path(root)).play(partial(test, **arguments), limit_s))
        if failure:
            pytest.fail(failure, pytrace=False)

    signature = inspect.signature(test)
    run.__signature__ = signature.replace(parameters=[p for p in signature.parameters.values() if p.name != "team"])
    return run


def _in_child(work: Callable[[], str]) -> str:
    def run() -> None:
        gc.freeze()  # the parent's garbage may own files and threads, and is not for the child to finalize
        sender.send(work())

    receiver, sender = multiprocessing.Pipe(duplex=False)
    child = multiprocessing.get_context("fork").Process(target=run, daemon=True)
    with receiver:
        with sender, warnings.catch_warnings():
            # A worker of pytest-xdist has a thread that reads its orders. The child uses nothing that it can lock.
            warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)
            child.start()
        try:
            return receiver.recv() if receiver.poll(_REAL_LIMIT_S) else f"no end after {_REAL_LIMIT_S:g} real seconds"
        except EOFError:
            child.join()
            return f"the scenario's process has ended with {child.exitcode}"
        finally:
            child.kill()  # its exit would flush streams, whose locks a thread of the parent may have held
            child.join()


async def until(condition: Callable[[], Any], within: float = 60.0) -> float:
    """Wait until `condition()` is truthy, and return how many virtual seconds that took."""
    begun = clock.monotonic()
    while not condition():
        if clock.monotonic() - begun > within:
            raise AssertionError(f"it has not come about within {within:g} s")
        await asyncio.sleep(_POLL_S)
    return clock.monotonic() - begun


class Team:
    """The hosts of a scenario, with one member on each. `who` is a member or its host's name.

    network: for faults by the names of hosts, such as `cut`, `dropping`, `refusing` and `reset`.
    errors: what was logged as an error with a traceback, and tasks that outlived their member.
    """

    def __init__(self, world: World, root: Path) -> None:
        self.network, self.errors = Network(world), []
        self._world, self._root, self._numbers = world, root, itertools.count()
        self._processes: dict[str, _Process] = {}
        self._records: list[tuple[str, logging.LogRecord]] = []

    @property
    def now(self) -> float:
        """The virtual seconds since the scenario began."""
        return self._world.now - ORIGIN

    # -- members

    def make(self, host: str, *, folder: Path | None = _OWN, kind: Callable[..., Any] = Mesh, **options: Any) -> Any:
        """Return a `Mesh` that has not started, so that it can get handlers first. The options are those of `Mesh`.

        The member is named after its host unless `name` says otherwise. A host keeps its first `folder`, which is a
        new one by default. `kind` may be any other class that takes a folder and `listen`, and has `start` and `stop`.
        """
        if host not in self._processes:
            path = self._root / host if folder is _OWN else folder
            self.network.lines.setdefault(host, _LINE)
            self._processes[host] = _Process(host, host, path and str(path), self.network, self.errors.append)
        elif folder is not _OWN and (folder or self._processes[host].folder):
            raise ValueError(f"the host {host} keeps its first folder: use another host, or `restore`")
        process = self._processes[host]
        process.recipe = {"kind": kind, **options}
        defaults = {"listen": process.listen} | ({"name": host} if kind is Mesh else {})
        return process.make(partial(kind, self.folder(host), **defaults | options))

    async def start(self, host: str, **options: Any) -> Any:
        """`make` a member and start it. It ends with its own `stop`, with `kill`, or with the scenario."""
        member = self.make(host, **options)
        await member.start()
        return member

    async def join(self, inviter: Any, host: str, *, admin: bool = False, **options: Any) -> Any:
        """`start` a member with a new ticket."""
        return await self.start(host, join=await inviter.invite(admin=admin), **options)

    async def restart(self, who: Any, **changes: Any) -> Any:
        """Stop a member if it runs, and return a new object in a new process, with the same options but no handlers."""
        process = self._process(who)
        await process.stop()
        return await self.start(process.host, **process.recipe | changes)

    async def kill(self, who: Any, *, loses_power: bool = False) -> None:
        """End a member as a crash would. Its handlers may run until this returns, but without network and folder."""
        self._world.note(f"fault: kill {self._process(who).host}")
        await self._process(who).kill(loses_power=loses_power)

    # -- faults of a host

    @contextmanager
    def frozen(self, who: Any) -> Iterator[None]:
        """Let a member stand still, as SIGSTOP does."""
        (loop := self._process(who).loop).freeze()
        try:
            yield
        finally:
            loop.thaw()

    @contextmanager
    def suspended(self, who: Any) -> Iterator[None]:
        """Let a host sleep, as a closed laptop does. Its monotonic clock stands still, and no packet reaches it."""
        (loop := self._process(who).loop).freeze(suspends=True)
        try:
            with self.network.cut(_host_of(who)):
                yield
        finally:
            loop.thaw()

    @contextmanager
    def slow(self, who: Any, **line: float) -> Iterator[None]:
        """Change fields of a host's `Line`: `delay_s`, `bytes_per_s` and `loss`. The host may start later."""
        host, lines = _host_of(who), self.network.lines
        usual = lines.get(host, _LINE)
        lines[host] = replace(usual, **line)
        try:
            yield
        finally:
            lines[host] = usual

    def step_clock(self, who: Any, seconds: float) -> None:
        """Move a host's wall clock forwards, or backwards if `seconds` is negative."""
        self._process(who).clock_error += seconds

    def disk(self, who: Any) -> disk.Disk:
        """Return a host's disk, whose `is_full` and `sync_s` can be set."""
        return self._process(who).disk

    def folder(self, who: Any) -> Path | None:
        """Return where a member's folder is now. A kill moves it."""
        return Path(folder) if (folder := self._process(who).folder) else None

    def back_up(self, who: Any) -> Path:
        """Return a copy of a member's folder, for one `restore` or as the `folder` of another host."""
        backup = self._root / f"backup.{next(self._numbers)}"
        self.disk(who).copy(self.folder(who), backup)
        return backup

    async def restore(self, who: Any, backup: Path) -> None:
        """Stop a member if it runs, and replace its folder."""
        await self._process(who).stop()
        self.disk(who).restore(self.folder(who), backup)

    def logged(self, who: Any = None, level: int = logging.INFO) -> list[str]:
        """Return the messages that one host or all have logged at this level or above."""
        records = (record for host, record in self._records if who is None or host == _host_of(who))
        return [record.getMessage() for record in records if record.levelno >= level]

    def forget(self) -> None:
        """Free the log and the disks' copies of files, before memory is measured."""
        self._records.clear()
        self._world.events.clear()
        for process in self._processes.values():
            process.disk.forget()

    def _process(self, who: Any) -> _Process:
        return self._processes[_host_of(who)]

    # -- the run

    def play(self, test: Callable[..., Awaitable[None]], limit_s: float) -> str:
        """Run a scenario, and return the report of its failure or else "". The process is of no use afterwards."""
        handler = logging.Handler()
        handler.emit = self._on_record
        logging.getLogger().handlers = [handler]
        logging.getLogger("peercore").setLevel(logging.INFO)
        sys.unraisablehook = lambda what: self.errors.append(f"unraisable: {what.exc_value!r} in {what.object!r}")
        gc.disable()  # when it runs would depend on what the process has done before
        disk.install()
        try:
            self._world.run(self._direct(test, limit_s))
        except BaseException as error:  # pytest's own failures are no `Exception`
            self.errors.insert(0, _describe(error))
        if not self.errors:
            return ""
        events = list(self._world.events)[-_EVENTS_SHOWN:]
        return "\n".join([*self.errors, f"It ended at {self.now:.3f} s. The last events:", *events])

    async def _direct(self, test: Callable[..., Awaitable[None]], limit_s: float) -> None:
        def give_up() -> None:
            self.errors.insert(0, f"The scenario still waits after {limit_s:g} s, in\n{waits_of(loop)}")
            self._world.is_over = True

        (loop := running_loop()).call_later(limit_s, give_up)
        await test(team=self)
        await asyncio.gather(*(process.stop() for process in self._processes.values()))
        gc.collect()  # which reports the exceptions that nobody has retrieved

    def _on_record(self, record: logging.LogRecord) -> None:
        life = getattr(asyncio._get_running_loop(), "life", None)
        if life and life.is_over:
            return
        host = life.port.host if life else "the scenario"
        self._records.append((host, record))
        self._world.note(f"{host} logs: {record.getMessage()}")
        if record.exc_info and record.levelno >= logging.ERROR:
            self.errors.append(f"{host} logs: {logging.Formatter().format(record)}")


def _host_of(who: Any) -> str:
    return who._proxy_loop.name if type(who) is _Proxy else who


def _describe(error: BaseException) -> str:
    """Return a traceback without the frames that only carry calls from one loop to another."""
    described = traceback.TracebackException.from_exception(error)
    own = __file__, inspect.getfile(World)
    described.stack[:] = [frame for frame in described.stack if frame.filename not in own]
    return "".join(described.format())


class _Process(Process):
    """Runs the objects that a scenario makes. recipe: the options of the last one."""

    recipe: dict[str, Any]

    def make(self, build: Callable[[], Any]) -> Any:
        if not self.is_running:
            self.begin()
            self._made, self.loop.calls = [], set()
        with self.loop.entered():
            self._made.append(build())
        return _Proxy(self._made[-1], self.loop)

    async def _wind_up(self) -> None:
        calls = self.loop.calls
        if not self.loop.life.is_over:
            await self._stop_all()  # first, so that calls end as they do when their member stops
        for call in calls:
            call.cancel()
        await self._stop_all()
        if calls:
            await asyncio.wait(calls)

    async def _stop_all(self) -> None:
        while self._made:
            await self._made.pop().stop()


# -- calls from one loop into another


async def _await_on(loop: Loop, awaitable: Awaitable[Any]) -> Any:
    """Wait for something on a member's loop. Cancelling the wait cancels it there."""
    if loop is running_loop():  # a handler calls its own member, which may ask which task that is
        return _wrap(await awaitable, loop)
    if loop.is_closed():
        getattr(awaitable, "close", bool)()
        raise RuntimeError(f"this object belongs to a process of {loop.name} that has ended")
    task, done = asyncio.ensure_future(awaitable, loop=loop), Event()
    loop.calls.add(task)
    task.add_done_callback(loop.calls.discard)
    task.add_done_callback(lambda _: done.set())
    while not done.is_set():
        try:
            await done.wait()
        except asyncio.CancelledError:
            if not task.cancel() or loop.is_frozen:
                raise
    if task.cancelled() and loop.life.is_over:
        raise ProcessLookupError(f"{loop.name} was killed during the call")
    return _wrap(task.result(), loop)


def _wrap(value: Any, loop: Loop) -> Any:
    """Put the product's objects and methods behind proxies. Plain values stay as they are."""
    if type(value) in (list, tuple):
        wrapped = type(value)(_wrap(each, loop) for each in value)
        return value if all(map(operator.is_, wrapped, value, strict=False)) else wrapped
    if type(value) is _Proxy or isinstance(value, str | bytes | int | tuple | type | BaseException):
        return value
    is_code = inspect.isroutine(value) or inspect.isasyncgen(value) or isinstance(value, partial)
    is_bound = is_code or type(value).__module__.startswith(("peercore", "contextlib"))
    return _Proxy(value, loop) if is_bound else value


def _unwrap(value: Any) -> Any:
    if type(value) in (list, tuple) and any(type(each) is _Proxy for each in value):
        return type(value)(map(_unwrap, value))
    return value._proxy_target if type(value) is _Proxy else value


def _forward(operation: Callable[..., Any]) -> Callable[..., Any]:
    def method(proxy: _Proxy, /, *arguments: Any, **options: Any) -> Any:
        loop, options = proxy._proxy_loop, {name: _unwrap(value) for name, value in options.items()}
        with loop.entered():
            result = operation(proxy._proxy_target, *map(_unwrap, arguments), **options)
        is_pending = isinstance(result, Coroutine) or (asyncio.isfuture(result) and operation is not getattr)
        return _await_on(loop, result) if is_pending else _wrap(result, loop)

    return method


class _Proxy:
    """An object of a member. Whatever the scenario does with it happens on that member's loop."""

    def __init__(self, target: Any, loop: Loop) -> None:
        vars(self).update(_proxy_target=target, _proxy_loop=loop)

    __call__ = _forward(lambda target, /, *arguments, **options: target(*arguments, **options))
    __getattr__, __setattr__, __delattr__ = map(_forward, (getattr, setattr, delattr))
    __getitem__, __setitem__, __delitem__ = map(_forward, (operator.getitem, operator.setitem, operator.delitem))
    __contains__, __eq__, __hash__ = map(_forward, (operator.contains, operator.eq, hash))
    __len__, __bool__, __repr__, __aiter__, __anext__ = map(_forward, (len, bool, repr, aiter, anext))
    __aenter__ = _forward(lambda target: target.__aenter__())
    __aexit__ = _forward(lambda target, *error: target.__aexit__(*error))
    __enter__ = _forward(lambda target: target.__enter__())
    __exit__ = _forward(lambda target, *error: target.__exit__(*error))

    def __iter__(self) -> Iterator[Any]:
        return iter(_forward(list)(self))
