"""The program of a worker's child process, for classes that are served with ``processes=True``.

A separate process can use another core, can be killed on a timeout, and can crash without harming the worker.
children.py starts it, and `main` runs the attempts of one class, one at a time. The worker itself calls only
`locate_class`, `send` and `receive`. The two processes exchange length-prefixed CBOR lists over a socket:

1. The worker sends the `ClassLocation`, its ``sys.argv`` and any Django settings module. The child imports the class,
   and responds with a status and an outcome.
2. For each attempt, the worker sends an `AttemptInput` and a tracing context. The child may send "running" with a
   progress, with None and an emitted item, or with a progress and `WAITS`. It then sends the status, the outcome,
   whether it is exiting, and the retry advice.

The child exits if a failed attempt has left anything running. Cancellation would not be enough: it stops no thread, and
it breaks the clients that later attempts share.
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
from concurrent.futures.thread import _threads_queues
from contextlib import suppress
from functools import partial, reduce
from types import ModuleType
from typing import Any, NamedTuple, NoReturn

from peercore import cbor
from peercore.base import clock, tracing
from peercore.base.logs import format_exception
from peercore.mesh.tasks import base_task, django_setup, log_setup
from peercore.mesh.tasks.attempt_input import AttemptInput
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.job_waits import ON_JOB_WAIT
from peercore.mesh.tasks.output.generators import call_process
from peercore.mesh.tasks.retry_advice import RetryAdvice, advice_for
from peercore.mesh.tasks.values import Unfit, encode_result
from peercore.mesh.tasks.wire import encode_error, encode_exception

IGNORED = signal.SIGTERM, signal.SIGINT
"""A service manager or a terminal signals all processes at once. A child keeps running, to use its grace period."""
WAITS = "waits"
"""Says that the attempt waits for another job, through a mesh that the child has started itself."""
_MAIN = "__mp_main__"  # multiprocessing's name for it, which some programs know
_PROGRESS_INTERVAL_S = 0.05
_PROGRESS_STEP = 0.001


class ClassLocation(NamedTuple):
    """Where a child imports a class from. `script` is the file of a main module that was not run with ``-m``."""

    module: str
    name: str
    script: bytes | None


def locate_class(cls: type) -> ClassLocation:
    """Return where a child finds a class. Raises TypeError if it would not."""
    module = sys.modules.get(cls.__module__)
    import_name = getattr(getattr(module, "__spec__", None), "name", cls.__module__)
    location = ClassLocation(module=import_name, name=cls.__qualname__, script=None)
    found: object = reduce(lambda each, name: getattr(each, name, None), location.name.split("."), module)
    if found is not cls:
        cause = "it is not defined at the top level of its module"
    elif cls.__module__ not in ("__main__", _MAIN):  # a `serve` at the top of a script runs in each child too
        if any(finder.find_spec(location.module.partition(".")[0], None) for finder in sys.meta_path):
            return location
        cause = f"its module {location.module!r} is not on sys.path"
    elif not os.path.isfile(script := getattr(module, "__file__", "")):
        cause = "it was not defined in a file"
    elif not (guarded := _guarded_in(script)):
        cause = f'{script} would run again in each child, unless it starts under `if __name__ == "__main__":`'
    elif any(isinstance(each, ast.ClassDef) and each.name == location.name.partition(".")[0] for each in guarded):
        cause = 'it is defined under `if __name__ == "__main__":`'
    else:
        return location._replace(script=os.fsencode(script)) if location.module in ("__main__", _MAIN) else location
    raise TypeError(f"with processes=True a child process has to import {cls.__name__}, but {cause}")


def _guarded_in(script: str) -> list[ast.stmt]:
    """Return a script's statements under ``if __name__ == "__main__":``, or under a similar test."""
    with open(script, "rb") as file:
        branches = [each for each in ast.parse(file.read()).body if isinstance(each, ast.If)]
    return [each for branch in branches if "__name__" in ast.unparse(branch.test) for each in branch.body]


def send(connection: socket.socket, *message: object) -> None:
    """Send one message. Raises OSError."""
    data = cbor.encode(message)
    connection.sendall(len(data).to_bytes(4, "big") + data, socket.MSG_NOSIGNAL)


def receive(connection: socket.socket) -> Any:
    """Return the next message. Raises OSError, also if the other process has closed the socket."""
    return cbor.decode(_read_exactly(connection, int.from_bytes(_read_exactly(connection, 4), "big")))


def _read_exactly(connection: socket.socket, size: int) -> bytearray:
    data = bytearray(size)
    rest = memoryview(data)
    while rest:
        if not (count := connection.recv_into(rest)):
            raise ConnectionError("the other process has closed the connection")
        rest = rest[count:]
    return data


def main(descriptor: int) -> None:
    """Run attempts until the worker closes the socket, or a failed attempt leaves something running."""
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
        location, arguments, *django_settings = receive(connection)
        sys.argv = [os.fsdecode(each) for each in arguments]
        try:
            cls = _load(ClassLocation(*location), *django_settings)
        except BaseException as error:
            print(*format_exception(error), sep="", end="", file=sys.stderr)
            # The file may have changed under this worker, and another worker may have a good one.
            return send(connection, "refused", encode_error("Unfit", f"a child cannot import the class: {error!r}"))
        send(connection, "done", b"")

        loop = asyncio.new_event_loop()  # one for all attempts, which may share clients
        asyncio.set_event_loop(loop)
        is_exiting = False
        while not is_exiting:
            input_fields, trace = receive(connection)
            _discard_unread_output()
            loop = _replace_if_closed(loop)
            # An executor's thread does not show whose work it does, so it always counts as new.
            earlier = {each for each in _activities(loop) if each not in _threads_queues}
            with tracing.continuing(trace if tracing.provider() else ""):
                status, outcome, advice = _attempt(cls, AttemptInput(*input_fields), _Reporter(connection), loop)
            for stream in (sys.stdout, sys.stderr):
                with suppress(OSError, ValueError, AttributeError):
                    stream.flush()
            is_exiting = status == "failed" and _has_leftovers(loop, earlier)
            send(connection, status, outcome, is_exiting, advice)
        if cancelled := [each for each in asyncio.all_tasks(loop) if each.cancel()]:
            loop.run_until_complete(asyncio.wait(cancelled))


def _replace_if_closed(loop: asyncio.AbstractEventLoop) -> asyncio.AbstractEventLoop:
    """Return an open loop. Synchronous code often closes or unsets its loop, which would fail all later attempts."""
    loop = asyncio.new_event_loop() if loop.is_closed() else loop
    with suppress(RuntimeError):
        if not asyncio.get_event_loop().is_closed():
            return loop
    asyncio.set_event_loop(loop)
    return loop


def _has_leftovers(loop: asyncio.AbstractEventLoop, earlier: set[object]) -> bool:
    """Return whether there is a pending alarm, a subprocess, or an activity that is not among the `earlier` ones."""
    has_alarm = any(signal.getitimer(signal.ITIMER_REAL))
    return has_alarm or not _activities(loop) <= earlier or _has_subprocesses()


def _activities(loop: asyncio.AbstractEventLoop) -> set[object]:
    """Return the threads, tasks and callbacks that have yet to end. uvloop does not show its callbacks."""
    callbacks = [*getattr(loop, "_scheduled", ()), *getattr(loop, "_ready", ())]
    return {*threading.enumerate(), *asyncio.all_tasks(loop), *(each for each in callbacks if not each.cancelled())}


def _has_subprocesses() -> bool:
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
    """Redirect stdout and stderr to /dev/null if their reader, such as journald, has gone.

    Otherwise `print` would fail every later task.
    """
    outputs = select.poll()
    for descriptor in (1, 2):
        outputs.register(descriptor, 0)
    for descriptor, events in outputs.poll(0):
        if events & (select.POLLHUP | select.POLLERR):
            with open(os.devnull, "wb") as devnull:
                os.dup2(devnull.fileno(), descriptor)


def _after_fork(connection: socket.socket) -> None:
    """Reset a process that a task has forked.

    Its copy of the socket would hide this process's exit from the worker, and the task must be able to terminate it.
    """
    connection.close()
    for number in IGNORED:
        signal.signal(number, signal.SIG_DFL)


def _load(location: ClassLocation, django_settings: str | None = None) -> type[BaseTask]:
    """Import the task's class. A script runs under another module name, so that its main block is skipped."""
    base_task.is_child_importing = True
    if django_settings:
        django_setup.set_up(django_settings)
    if location.script is None:
        module = importlib.import_module(location.module)
    else:
        module = sys.modules[_MAIN] = sys.modules["__main__"] = ModuleType(_MAIN)
        module.__file__ = os.fsdecode(location.script)
        with open(location.script, "rb") as file:
            exec(compile(file.read(), module.__file__, "exec", dont_inherit=True), vars(module))
    base_task.is_child_importing = False
    log_setup.apply_level()
    cls: Any = reduce(getattr, location.name.split("."), module)
    cls.mesh = _NoMesh()
    return cls  # type: ignore[no-any-return]


class _NoMesh:
    """Replaces `Task.mesh` in a child, so that using it raises an error that explains the cause."""

    def __get__(self, task: object, cls: type) -> NoReturn:
        raise RuntimeError(
            f"{cls.__name__} has no self.mesh, because processes=True runs it in a child process and the mesh runs "
            "in the worker: return the data as the job's result, or serve the class without processes"
        )


class _Reporter:
    """Sends an attempt's progress and items. A task may call it in a tight loop, from threads, and after its end."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._lock = threading.Lock()
        self._pid = os.getpid()
        self._sent = -1.0
        self._sent_at = -math.inf
        self._has_waited = False
        self._is_open = True

    def on_progress(self, fraction: float) -> None:
        if abs(fraction - self._sent) >= _PROGRESS_STEP or clock.monotonic() > self._sent_at + _PROGRESS_INTERVAL_S:
            self._sent = fraction
            self._sent_at = clock.monotonic()
            self._send(fraction)

    def on_item(self, item: bytes) -> None:
        self._send(None, item)

    def on_job_wait(self) -> None:
        if not self._has_waited:
            self._has_waited = True
            # After an upgrade on disk, the running worker may be of a release that reads only the progress.
            self._send(max(self._sent, 0.0), WAITS)

    def _send(self, *fields: object) -> None:
        if os.getpid() == self._pid:  # a fork has closed the socket
            with self._lock:
                if self._is_open:
                    send(self._connection, "running", *fields)

    def close(self) -> None:
        with self._lock:
            self._is_open = False


def _attempt(
    cls: type[BaseTask], attempt_input: AttemptInput, reporter: _Reporter, loop: asyncio.AbstractEventLoop
) -> tuple[str, bytes, RetryAdvice]:
    """Run the task, and return the status, the outcome and the retry advice."""
    ON_JOB_WAIT.set(reporter.on_job_wait)
    try:
        task = attempt_input.build(cls)
        task._on_progress = reporter.on_progress
        task._peercore_on_item = reporter.on_item
        if inspect.isawaitable(result := call_process(task)):
            result = loop.run_until_complete(result)
        return "done", encode_result(cls, result), None
    except Unfit as error:
        return "refused", encode_error("Unfit", str(error)), None
    except BaseException as error:
        return "failed", encode_exception(error), advice_for(error)
    finally:
        reporter.close()
