"""Turns the expected errors of a command into one line on stderr and an exit code, instead of a traceback.

Commands wrap their work in `reported`. A broken pipe needs care: it is normal when the reader of stdout exits early, as
with ``| head``, but it is a failure when it comes from a network connection.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import typer

from peercore.base.logs import printable
from peercore.cli.program import PROGRAM

_FAILED = 1
_MISSING_PACKAGE = 2
_NOT_PORTED = 2
_INTERRUPTED = 130


@contextmanager
def reported(command: str = "", *expected: type[Exception]) -> Iterator[None]:
    """Turn what can go wrong in a command into one line on stderr and an exit code.

    That is 1, or 2 for a missing package or a feature that this build lacks, or 130 when it is interrupted. expected:
    errors whose text is meant for the user; OSError is always one. A reader that left, as behind ``| head``, is no
    failure.
    """
    caught: tuple[type[Exception], ...] = (OSError, *expected)
    try:
        try:
            yield
        except Exception as error:
            if getattr(error, "exit_code", _FAILED) and not isinstance(error, BrokenPipeError):
                _flush_or_discard_output()  # so that a reader who left does not turn the failure into a success
            raise
        finally:
            sys.stdout.flush()  # now, while an error can still be reported
    except KeyboardInterrupt:
        raise typer.Exit(_INTERRUPTED) from None
    except caught as error:
        left = isinstance(error, BrokenPipeError) and _reader_left()
        _flush_or_discard_output()
        if left:
            raise typer.Exit(0) from None
        complain(command, _reason(error))
        raise typer.Exit(_MISSING_PACKAGE if isinstance(error, ModuleNotFoundError) else _FAILED) from None
    except NotImplementedError as error:
        from peercore.base.platform import NotPorted  # it needs the core, and doctor also runs without one

        if not isinstance(error, NotPorted):
            raise
        complain(command, str(error))
        raise typer.Exit(_NOT_PORTED) from None


@contextmanager
def whoever_reads() -> Iterator[None]:
    """Ignore a broken pipe while printing, so that the command can still exit with the code for its result."""
    try:
        yield
    except BrokenPipeError:
        discard_output()


def complain(command: str, what: str) -> None:
    """Print a line on stderr, without a control character in it."""
    typer.echo(f"{PROGRAM} {command}".rstrip() + f": {printable(what)}", err=True)


def _reason(error: Exception) -> str:
    if isinstance(error, FileNotFoundError) and error.filename is not None:
        return f"no such file: {os.fsdecode(error.filename)}"
    return str(error) or type(error).__name__


def _reader_left() -> bool:
    """Whether it is stdout that broke, and not a connection of the command's own."""
    from peercore.base.platform.stdout import reader_watch  # it needs the core

    with reader_watch() as watch:
        return bool(watch.poll(0))


def _flush_or_discard_output() -> None:
    """Flush stdout. If that fails, discard the output, so that the flush at exit does not fail again."""
    try:
        sys.stdout.flush()
    except OSError:
        discard_output()


def discard_output(*, with_stderr: bool = False) -> None:
    """Redirect stdout to /dev/null, also for a write in progress. with_stderr: stderr too, if it is the same file."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    stdout = sys.stdout.fileno()
    if with_stderr and sys.stderr is not None and os.path.sameopenfile(stdout, sys.stderr.fileno()):
        os.dup2(nowhere, sys.stderr.fileno())
    os.dup2(nowhere, stdout)
