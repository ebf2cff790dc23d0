"""The program's name, and how it loads its modules. This module needs no typer."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

PROGRAM = "peercore"


@contextmanager
def loading(owns_process: bool) -> Iterator[None]:
    """Keep the garbage collector from the modules that are loaded inside, both now and at the exit.

    They live as long as the process, and searching them takes a fifth of a short command's time. A program that calls
    `main` with its own arguments keeps its collector as it is.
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
