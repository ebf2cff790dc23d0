"""Keeps text from peers and users from forging log lines or controlling a terminal.

Modules get their logger from `get_logger`. It adds a filter that escapes newlines and control characters in messages
and tracebacks. The filter never drops a record.
"""

from __future__ import annotations

import logging
import os
import traceback

_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep


def printable(text: str) -> str:
    """Return `text` with every character that is not printable as a backslash escape."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def format_exception(error: BaseException) -> list[str]:
    """As `traceback.format_exception`, but without importing anything.

    To add a hint about a missing ``package.module``, `traceback` imports the package, and lets any error escape. That
    happens whenever the package itself needs the missing module, so such names are hidden from it.
    """
    errors = [error]
    seen = {id(error)}
    for each in errors:  # the loop appends the causes, and the members of groups
        for inner in (
            each.__cause__,
            each.__context__,
            *(each.exceptions if isinstance(each, BaseExceptionGroup) else ()),
        ):
            if inner is not None and id(inner) not in seen:
                seen.add(id(inner))
                errors.append(inner)
    hidden = [(each, each.name) for each in errors if isinstance(each, ModuleNotFoundError) and "." in str(each.name)]
    try:
        for missing, _ in hidden:
            missing.name = None
        return traceback.format_exception(error)
    finally:
        for missing, name in hidden:
            missing.name = name


def get_logger(name: str) -> logging.Logger:
    """Return the logger `name`. What this package logs to it is escaped, so no call site has to remember that."""
    logger = logging.getLogger(name)
    logger.addFilter(_escape)
    return logger


def _escape(record: logging.LogRecord) -> bool:
    if not record.pathname.startswith(_PACKAGE):  # the application may use the same v1.2 logger names
        return True
    try:
        message = record.getMessage()
    except Exception:  # an argument whose __str__ fails: the handler reports it, as for any record
        return True
    if not message.isprintable():
        record.msg = printable(message)
        record.args = ()
    if record.exc_info and record.exc_info[1] is not None:
        _escape_traceback(record, record.exc_info[1])
    return True


def _escape_traceback(record: logging.LogRecord, error: BaseException) -> None:
    """Escape a traceback, whose messages may quote peers. Formatters print `exc_text` in its place if that is set."""
    parts = format_exception(error)
    escaped = [_escape_part(part) for part in parts]
    if escaped != parts:
        record.exc_text = "".join(escaped).rstrip("\n")


def _escape_part(part: str) -> str:
    if part.startswith((" ", "\n")):  # a frame, a member of an exception group, or the sentence between two errors
        return "\n".join(map(printable, part.split("\n")))
    return printable(part.removesuffix("\n")) + "\n"
