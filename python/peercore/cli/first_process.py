"""What a command must do as the first process of a container, which inherits all orphans and gets no default signals.

The first process forks, and only reaps and forwards. If the command itself reaped, it would take the exit statuses of
its own children away from asyncio and multiprocessing.
"""

from __future__ import annotations

import os
import signal

_FORWARDED = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2}
_SI_KERNEL = 0x80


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
        received = signal.sigwaitinfo(awaited)
        if received.si_signo == signal.SIGCHLD:
            _reap(command)
        elif received.si_code != _SI_KERNEL or received.si_signo == signal.SIGHUP:  # Ctrl-C reaches both by itself
            os.kill(command, received.si_signo)


def _reap(command: int) -> None:
    """Collect the children that have ended, and exit as the command has if it is among them."""
    while (ended := os.waitpid(-1, os.WNOHANG))[0]:
        if ended[0] == command:
            code = os.waitstatus_to_exitcode(ended[1])
            os._exit(code if code >= 0 else 128 - code)
