"""A worker's pool of child processes for one class that is served with ``processes=True``.

`Attempt` takes a `Child` from the pool, calls its blocking methods in a thread, and gives it back. child.py is the
program at the other end, and describes the messages.

Neither a child nor its subprocesses may outlive the worker, even if the worker is killed. Each child therefore leads a
process group, and holds the read end of a *lifeline*, a pipe that is never written. When the worker's end closes, for
whatever reason, the kernel sends SIGKILL to the group. No code of the child has to run for that.
"""

from __future__ import annotations

import fcntl
import os
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from peercore.base.fork import reset_after_fork
from peercore.base.open_files import inherited_limit
from peercore.base.waiting import poll_until
from peercore.mesh.tasks import child, django_setup
from peercore.mesh.tasks.attempt_input import AttemptInput
from peercore.mesh.tasks.job_waits import report_job_wait
from peercore.mesh.tasks.retry_advice import RetryAdvice
from peercore.mesh.tasks.wire import encode_error

_PROGRAM = "import sys; sys.path[:] = sys.argv[2:]; from peercore.mesh.tasks.child import main; main(int(sys.argv[1]))"
_IMPORT_TIMEOUT_S = 600.0
_EXIT_TIMEOUT_S = 2.0


class Child:
    """One child process. `prepare` and `run` block, and return a status and an outcome.

    The constructor starts the process, and may raise OSError.
    """

    def __init__(self, location: child.ClassLocation, max_tasks: int | None) -> None:
        self._location = location
        self.is_ready = False
        self._is_killed = False
        self.is_exiting = False
        """Whether it is exiting, because it has run `max_tasks` attempts or a failed one has left something running."""
        self.retry_advice: RetryAdvice = None
        """What the exception of its last attempt says about a retry."""
        self._max_tasks = max_tasks
        self._attempts = 0
        # `temporary` is always unwound after the start. `kept` is unwound here only if the start fails.
        with ExitStack() as temporary, ExitStack() as kept:
            self._connection, child_socket = socket.socketpair()
            kept.enter_context(self._connection)
            temporary.enter_context(child_socket)
            lifeline_reader, lifeline = os.pipe()
            temporary.callback(os.close, lifeline_reader)
            kept.callback(os.close, lifeline)
            # The child inherits the mask, so the signals cannot end it while it starts.
            previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, child.IGNORED)
            temporary.callback(signal.pthread_sigmask, signal.SIG_SETMASK, previous_mask)
            options = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]  # as multiprocessing does
            command = [sys.executable, *options, "-c", _PROGRAM, str(child_socket.fileno()), *map(str, sys.path)]
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                pass_fds=(child_socket.fileno(), lifeline_reader),
                start_new_session=True,
            )
            _restore_limit_of(self._process.pid)
            # Arm the lifeline: an event on the pipe signals the group (a negative pid), with SIGKILL instead of SIGIO.
            fcntl.fcntl(lifeline_reader, fcntl.F_SETOWN, -self._process.pid)
            fcntl.fcntl(lifeline_reader, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(lifeline_reader, fcntl.F_SETFL, os.O_ASYNC)
            self._descriptors = kept.pop_all()
        self._connection.setblocking(True)
        # A fork of the worker would otherwise hold the lifeline open.
        reset_after_fork(self, lambda own: own._descriptors.close())

    @property
    def is_alive(self) -> bool:
        """Whether the process runs, and has not been killed."""
        return not self._is_killed and self._process.poll() is None

    def prepare(self) -> tuple[str, bytes]:
        """Tell the child to import the task's class. The status is "done" if that succeeded."""
        self._connection.settimeout(_IMPORT_TIMEOUT_S)
        request: list[Any] = [self._location, [os.fsencode(each) for each in sys.argv]]
        if settings := django_setup.settings_module():
            request.append(settings)
        status, outcome = self._exchange(request, lambda _: None, lambda _: None)
        if status == "done":
            self._connection.settimeout(None)
            self.is_ready = True
        return status, outcome

    def run(
        self,
        attempt_input: AttemptInput,
        trace: str,
        on_progress: Callable[[float], None],
        on_item: Callable[[bytes], None],
    ) -> tuple[str, bytes]:
        """Run an attempt."""
        self.retry_advice = None
        response = self._exchange([attempt_input, trace], on_progress, on_item)
        self._attempts += 1
        if self._attempts == self._max_tasks:
            self.is_exiting = True
            self.ask_to_exit()
        return response

    def ask_to_exit(self) -> None:
        """Let an idle child end as a program does, with its exit handlers."""
        self._connection.close()

    def let_exit(self) -> None:
        """Give a process that is exiting a moment for that, and then kill it. This blocks."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(_EXIT_TIMEOUT_S)
        self.kill()

    def kill(self) -> None:
        """End the process and its group. Safe from any thread, and more than once."""
        if not self._is_killed:
            self._is_killed = True
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL)
            with suppress(OSError):  # it ends an exchange even if the socket has leaked to another group
                self._connection.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Kill the process, and wait for its end."""
        self.kill()
        self._process.wait()
        self._descriptors.close()

    def _exchange(
        self, request: list[Any], on_progress: Callable[[float], None], on_item: Callable[[bytes], None]
    ) -> tuple[str, bytes]:
        """Send a request, and wait for its status and outcome. If the child dies, the outcome is `ProcessDied`."""
        try:
            child.send(self._connection, *request)
            while (response := child.receive(self._connection))[0] == "running":
                if response[1] is None:
                    on_item(response[2])
                elif child.WAITS in response[2:]:
                    report_job_wait()  # this thread has the attempt's context
                else:
                    on_progress(response[1])
            # The response to `prepare` has no details.
            status, outcome, *details = response
            if details:
                self.is_exiting = details.pop(0)
            if details:
                self.retry_advice = details.pop(0)
            return status, outcome
        except TimeoutError:
            cause = f"has not imported {self._location.module} within {_IMPORT_TIMEOUT_S:g} s"
        except OSError, ValueError:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(_EXIT_TIMEOUT_S)
            cause = _describe_exit(self._process.returncode)
        self.close()
        return "failed", encode_error("ProcessDied", f"the task's process {cause}")


class Children:
    """Starts a child when an attempt finds none idle. The worker's slots limit their number."""

    def __init__(self, location: child.ClassLocation, max_tasks: int | None) -> None:
        self._location = location
        self._is_open = True
        self._max_tasks = max_tasks
        self._idle: list[Child] = []

    def take(self) -> Child:
        """Return a child for one attempt. Raises OSError."""
        while self._idle:
            if (found := self._idle.pop()).is_alive:
                return found
            found.close()  # it died while idle, perhaps for lack of memory, which must not fail this attempt
        return Child(self._location, self._max_tasks)

    def give_back(self, used: Child) -> None:
        """Keep a child for the next attempt, or end it."""
        if self._is_open and used.is_ready and used.is_alive:
            self._idle.append(used)
        else:
            used.close()

    async def close(self) -> None:
        """End the idle children now, and the others when they are given back."""
        self._is_open = False
        idle = self._idle
        self._idle = []
        try:
            for each in idle:
                each.ask_to_exit()
            await poll_until(lambda: not any(each.is_alive for each in idle), _EXIT_TIMEOUT_S)
        finally:
            for each in idle:
                each.close()


def _restore_limit_of(pid: int) -> None:
    """Undo `raise_limit` for a started, still idle child. A `preexec_fn` would run the application's fork hooks."""
    if limit := inherited_limit():
        with suppress(OSError):  # it has ended already
            resource.prlimit(pid, resource.RLIMIT_NOFILE, limit)


def _describe_exit(code: int | None) -> str:
    if code is None:
        return "has closed its connection to the worker"
    if code >= 0:
        return f"has exited with code {code}"
    with suppress(ValueError):
        return f"was killed by {signal.Signals(-code).name}"
    return f"was killed by signal {-code}"
