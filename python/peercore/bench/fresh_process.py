"""Runs a function in a new interpreter, so that earlier benchmarks cannot affect it, as by fragmenting the heap.

`call` starts ``python -m peercore.bench.fresh_process FD``, and sends it the pickled function. The child sends
(callback index, arguments) for each callback, and finally `_RETURNED` or `_RAISED` with the outcome.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection, Pipe
from typing import Any

from peercore.bench.child_environment import without_leak_check

_RETURNED = "returned"
_RAISED = "raised"


def call[Result](work: Callable[..., Result], *callbacks: Callable[..., object]) -> Result:
    """Return what `work(*callbacks)` returns in a new process, or raise what it raises. The callbacks run in this one.

    `work`, its result and the arguments of callbacks have to be picklable. When this process is interrupted or
    killed, the work is interrupted; its cleaning up is waited for. Raises ChildProcessError when the other one dies.
    """
    here, there = Pipe()
    command = [sys.executable, "-m", __name__, str(there.fileno())]
    with there:
        # In its own session, the child gets Ctrl-C only through this process, and not a second time while it cleans up.
        child = subprocess.Popen(command, pass_fds=[there.fileno()], env=without_leak_check(), start_new_session=True)
    with here, child:
        try:
            here.send((work, len(callbacks)))
            while (message := here.recv())[0] not in (_RETURNED, _RAISED):
                callbacks[message[0]](*message[1])
        except EOFError, ConnectionError:
            raise ChildProcessError(f"the process that measures has died, with code {child.wait()}") from None
        except BaseException:
            here.close()
            child.wait()
            raise
    if message[0] == _RAISED:
        error, where = message[1]
        raise error from ChildProcessError(where)
    result: Result = message[1]
    return result


def _serve(parent: Connection) -> None:
    def tell(callback: int, *arguments: Any) -> None:
        parent.send((callback, arguments))

    def interrupt_when_left(worker: int) -> None:
        parent.poll(None)  # the parent sends nothing more, so this waits for the pipe to close
        signal.pthread_kill(worker, signal.SIGINT)

    work, callbacks = parent.recv()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job begins by ignoring it
    threading.Thread(target=interrupt_when_left, args=[threading.get_ident()], daemon=True).start()
    try:
        result = work(*(partial(tell, number) for number in range(callbacks)))
    except Exception as error:
        parent.send((_RAISED, (error, traceback.format_exc())))
    else:
        parent.send((_RETURNED, result))


if __name__ == "__main__":
    with suppress(KeyboardInterrupt, EOFError, ConnectionError):  # the parent knows, or has gone
        _serve(Connection(int(sys.argv[1])))
