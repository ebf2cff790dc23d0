"""A minimal init process, for ``peercore mesh`` as PID 1 of a container.

PID 1 inherits all orphaned processes, and ignores signals for which it has no handler.

The first process forks, and only reaps and forwards. If the command itself reaped, it would take the exit statuses of
its own children away from asyncio and multiprocessing.
"""

from __future__ import annotations

import os
import signal

_FORWARDED = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2}
_SI_KERNEL = 0x80  # the si_code of a signal that the kernel sent


def leave_pid_1() -> None:
    """Return in a process whose id is not 1. Call it before any thread starts."""
    if os.getpid() != 1:
        return
    awaited = {*_FORWARDED, signal.SIGCHLD}
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it were ignored, the command's status would be lost
    former = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    if (command := os.fork()) == 0:
        signal.pthread_sigmask(signal.SIG_SETMASK, former)
        return
    while True:
        # macOS lacks this call, but there PID 1 is always launchd.
        received = signal.sigwaitinfo(awaited)  # type: ignore[attr-defined, unused-ignore]
        if received.si_signo == signal.SIGCHLD:
            _reap(command)
        # The kernel sends a terminal's Ctrl-C to both processes, so forwarding it would deliver it twice.
        elif received.si_code != _SI_KERNEL or received.si_signo == signal.SIGHUP:
            os.kill(command, received.si_signo)


def _reap(command: int) -> None:
    """Reap the children that have exited. If the process `command` is one of them, exit with its status."""
    while (ended := os.waitpid(-1, os.WNOHANG))[0]:
        if ended[0] == command:
            code = os.waitstatus_to_exitcode(ended[1])
            os._exit(code if code >= 0 else 128 - code)
