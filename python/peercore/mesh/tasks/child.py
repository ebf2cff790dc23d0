"""A child process of a worker, which runs the attempts of one class, one after the other.

Over a socket, the worker first sends the class's `Place`, its own arguments and any Django settings module. Then it
sends a `Run` with a trace's context for each attempt. The child responds to each message with a status and an outcome.
During an attempt it may send "running" with a progress.

The response to an attempt also says whether the child exits, and ends with the retry advice.

The child exits if a failed attempt has left anything running. Cancelling would not do: it stops no thread, and it
breaks the clients that later attempts share.
"""

from __future__ import annotations

import ast
import asyncio
import glob
import importlib
import inspect
import math
import os
import select
import signal
import socket
import sys
import threading
import traceback
from concurrent.futures.thread import _threads_queues
from contextlib import suppress
from functools import partial, reduce
from types import ModuleType
from typing import Any, NamedTuple, NoReturn

from peercore import cbor
from peercore.base import clock, tracing
from peercore.mesh.tasks import base_task, django_setup
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.retry_advice import RetryAdvice, advice_for
from peercore.mesh.tasks.run import Run
from peercore.mesh.tasks.values import Unfit, encode_result
from peercore.mesh.tasks.wire import encode_error, encode_exception

IGNORED = signal.SIGTERM, signal.SIGINT
"""A service manager or a terminal sends them to all processes at once, and then the worker grants its grace period."""
_MAIN = "__mp_main__"  # multiprocessing's name for it, which some programs know
_PROGRESS_S = 0.05
_PROGRESS_STEP = 0.001


class Place(NamedTuple):
    """Where a class is found. `script` is the file of a main module that was not run with ``-m``."""

    module: str
    name: str
    script: bytes | None


def place_of(cls: type) -> Place:
    """Return where a child finds a class. Raises TypeError if it would not."""
    module = sys.modules.get(cls.__module__)
    place = Place(getattr(getattr(module, "__spec__", None), "name", cls.__module__), cls.__qualname__, None)
    found: object = reduce(lambda each, name: getattr(each, name, None), place.name.split("."), module)
    if found is not cls:
        cause = "it is not defined at the top level of its module"
    elif cls.__module__ not in ("__main__", _MAIN):  # a `serve` at the top of a script runs in each child too
        if any(finder.find_spec(place.module.partition(".")[0], None) for finder in sys.meta_path):
            return place
        cause = f"its module {place.module!r} is not on sys.path"
    elif not os.path.isfile(script := getattr(module, "__file__", "")):
        cause = "it was not defined in a file"
    elif not (guarded := _guarded_in(script)):
        cause = f'{script} would run again in each child, unless it starts under `if __name__ == "__main__":`'
    elif any(isinstance(each, ast.ClassDef) and each.name == place.name.partition(".")[0] for each in guarded):
        cause = 'it is defined under `if __name__ == "__main__":`'
    else:
        return place._replace(script=os.fsencode(script)) if place.module in ("__main__", _MAIN) else place
    raise TypeError(f"with processes=True a child process has to import {cls.__name__}, but {cause}")


def _guarded_in(script: str) -> list[ast.stmt]:
    """Return the statements that depend on the module's name."""
    with open(script, "rb") as file:
        branches = [each for each in ast.parse(file.read()).body if isinstance(each, ast.If)]
    return [each for branch in branches if "__name__" in ast.unparse(branch.test) for each in branch.body]


def send(connection: socket.socket, *message: object) -> None:
    """Send one message. Raises OSError."""
    data = cbor.encode(message)
    connection.sendall(len(data).to_bytes(4, "big") + data, socket.MSG_NOSIGNAL)


def receive(connection: socket.socket) -> Any:
    """Return the next message. Raises OSError, also at the end."""
    return cbor.decode(_read(connection, int.from_bytes(_read(connection, 4), "big")))


def _read(connection: socket.socket, size: int) -> bytearray:
    rest = memoryview(data := bytearray(size))
    while rest:
        if not (count := connection.recv_into(rest)):
            raise ConnectionError("the other process has closed the connection")
        rest = rest[count:]
    return data


def main(descriptor: int) -> None:
    """Serve the worker until it closes the socket, or this process is spent."""
    connection = socket.socket(fileno=descriptor)
    connection.setblocking(True)
    connection.set_inheritable(False)
    # With SIG_IGN, the programs that a task starts would ignore the signals too.
    for number in IGNORED:
        signal.signal(number, lambda *_: None)
        signal.siginterrupt(number, False)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, IGNORED)
    os.register_at_fork(after_in_child=partial(_after_fork, connection))
    with suppress(OSError):
        # After an upgrade on disk, the running worker may be of a release that sends no settings.
        place, arguments, *django_settings = receive(connection)
        sys.argv = [os.fsdecode(each) for each in arguments]
        try:
            cls = _load(Place(*place), *django_settings)
        except BaseException as error:
            traceback.print_exc()
            # The file may have changed under this worker, and another worker may have a good one.
            return send(connection, "refused", encode_error("Unfit", f"a child cannot import the class: {error!r}"))
        send(connection, "done", b"")
        asyncio.set_event_loop(loop := asyncio.new_event_loop())  # one for all attempts, which may share clients
        is_spent = False
        while not is_spent:
            run, trace = receive(connection)
            _discard_unread_output()
            loop = _replace_if_closed(loop)
            # An executor's thread does not show whose work it does, so it always counts as new.
            earlier = {each for each in _activities(loop) if each not in _threads_queues}
            with tracing.continuing(trace if tracing.provider() else ""):
                status, outcome, advice = _attempt(cls, Run(*run), _Progress(connection), loop)
            for stream in (sys.stdout, sys.stderr):
                with suppress(OSError, ValueError, AttributeError):
                    stream.flush()
            is_spent = status == "failed" and _has_leftovers(loop, earlier)
            send(connection, status, outcome, is_spent, advice)
        if cancelled := [each for each in asyncio.all_tasks(loop) if each.cancel()]:
            loop.run_until_complete(asyncio.wait(cancelled))


def _replace_if_closed(loop: asyncio.AbstractEventLoop) -> asyncio.AbstractEventLoop:
    """Much plain code closes or unsets its thread's loop when it is done, which would fail all later attempts."""
    loop = asyncio.new_event_loop() if loop.is_closed() else loop
    with suppress(RuntimeError):
        if not asyncio.get_event_loop().is_closed():
            return loop
    asyncio.set_event_loop(loop)
    return loop


def _has_leftovers(loop: asyncio.AbstractEventLoop, earlier: set[object]) -> bool:
    has_alarm = any(signal.getitimer(signal.ITIMER_REAL))
    return has_alarm or not _activities(loop) <= earlier or _has_programs()


def _activities(loop: asyncio.AbstractEventLoop) -> set[object]:
    """Return the threads, tasks and callbacks that have yet to end. uvloop does not show its callbacks."""
    callbacks = [*getattr(loop, "_scheduled", ()), *getattr(loop, "_ready", ())]
    return {*threading.enumerate(), *asyncio.all_tasks(loop), *(each for each in callbacks if not each.cancelled())}


def _has_programs() -> bool:
    with suppress(ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return True
    # The timeout of `subprocess.run` kills only the shell. Its programs get another parent, but stay in this group.
    for pid in map(int, glob.glob("[0-9]*", root_dir="/proc")):
        with suppress(OSError):
            if os.getpgid(pid) == os.getpid() != pid:
                return True
    return False


def _discard_unread_output() -> None:
    """A worker outlasts the reader of its output, such as journald, and then a `print` must not fail every task."""
    outputs = select.poll()
    for descriptor in (1, 2):
        outputs.register(descriptor, 0)
    for descriptor, events in outputs.poll(0):
        if events & (select.POLLHUP | select.POLLERR):
            with open(os.devnull, "wb") as nowhere:
                os.dup2(nowhere.fileno(), descriptor)


def _after_fork(connection: socket.socket) -> None:
    """A fork must not hide this process's end from the worker, and its own parent must be able to end it."""
    connection.close()
    for number in IGNORED:
        signal.signal(number, signal.SIG_DFL)


def _load(place: Place, django_settings: str | None = None) -> type[BaseTask]:
    base_task.is_child_importing = True
    if django_settings:
        django_setup.set_up(django_settings)
    if place.script is None:
        module = importlib.import_module(place.module)
    else:
        module = sys.modules[_MAIN] = sys.modules["__main__"] = ModuleType(_MAIN)
        module.__file__ = os.fsdecode(place.script)
        with open(place.script, "rb") as file:
            exec(compile(file.read(), module.__file__, "exec", dont_inherit=True), vars(module))
    base_task.is_child_importing = False
    cls: Any = reduce(getattr, place.name.split("."), module)
    cls.mesh = _NoMesh()
    return cls  # type: ignore[no-any-return]


class _NoMesh:
    def __get__(self, task: object, cls: type) -> NoReturn:
        raise RuntimeError(
            f"{cls.__name__} has no self.mesh, because processes=True runs it in a child process and the mesh runs in "
            "the worker: return what the mesh is to get, or serve the class without processes"
        )


class _Progress:
    """Reports for one attempt. A task may call it in a tight loop, from its own threads, and after its end."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._lock = threading.Lock()
        self._pid = os.getpid()
        self._sent = -1.0
        self._sent_at = -math.inf
        self._is_open = True

    def __call__(self, fraction: float) -> None:
        if abs(fraction - self._sent) >= _PROGRESS_STEP or clock.monotonic() > self._sent_at + _PROGRESS_S:
            self._sent, self._sent_at = fraction, clock.monotonic()
            if os.getpid() == self._pid:
                with self._lock:
                    if self._is_open:
                        send(self._connection, "running", fraction)

    def close(self) -> None:
        with self._lock:
            self._is_open = False


def _attempt(
    cls: type[BaseTask], run: Run, progress: _Progress, loop: asyncio.AbstractEventLoop
) -> tuple[str, bytes, RetryAdvice]:
    try:
        task = run.build(cls)
        task._on_progress = progress
        if inspect.isawaitable(result := task.process()):
            result = loop.run_until_complete(result)
        return "done", encode_result(cls, result, run.may_convert), None
    except Unfit as error:
        return "refused", encode_error("Unfit", str(error)), None
    except BaseException as error:
        return "failed", encode_exception(error), advice_for(error)
    finally:
        progress.close()
