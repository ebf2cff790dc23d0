"""Formats exceptions without running the application's code again."""

from __future__ import annotations

import traceback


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
