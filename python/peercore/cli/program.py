"""The program's name, and how it loads its modules. This module needs no typer."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

PROGRAM = "peercore"


@contextmanager
def loading(owns_process: bool) -> Iterator[None]:
    """Exempt the modules that are imported in this context from garbage collection, both now and at exit.

    They live as long as the process, and scanning them takes a fifth of a short command's time. `owns_process` is False
    when another program calls `main` with arguments, and its collector is then left alone.
    """
    if not owns_process or not gc.isenabled():
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
