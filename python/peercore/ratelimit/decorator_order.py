"""Detects `@rate_limit` above a route decorator, for `decorators`.

A route decorator registers the function that it gets, so a wrapper that is added above it never runs for that route.
FastAPI and Starlette leave no mark on the function, and their routers are not listed anywhere, so the route has to be
found through the garbage collector. Searching the whole heap takes tens of milliseconds. The search therefore runs only
if there is another decorator below, and covers only the generations that are as young as the function.
"""

from __future__ import annotations

import gc
import inspect
import opcode
import sys
from collections.abc import Iterator
from types import CodeType, FrameType, FunctionType
from typing import Any

_GENERATIONS = range(3)
_FRAMEWORKS = ("fastapi.", "starlette.")


def is_above_route(func: Any) -> bool:
    """Return whether the caller is decorating a ``def`` that has a route decorator below it, and none above it.

    A call such as ``rate_limit()(endpoint)`` counts only if a decorator returns its result, because otherwise that may
    be meant for a second route.
    """
    routing = sys.modules.get("starlette.routing")
    if routing is None:
        return False
    frame = _calling_frame()
    if frame is None or _follows_definition(frame):
        return False
    layers = _layers(func)
    defined = layers[-1]
    if not inspect.isfunction(defined) or not _is_defining(frame, defined.__code__):
        return False
    # `isinstance` would read `__class__`, which evaluates lazy proxies.
    routes = (each for each in _objects_since(defined) if issubclass(type(each), routing.BaseRoute))
    if not any(getattr(route, "endpoint", None) is layer for route in routes for layer in layers):
        return False
    is_topmost = frame.f_lineno == defined.__code__.co_firstlineno
    return is_topmost or not _has_pending_route_decorator()


def _calling_frame() -> FrameType | None:
    """Return the innermost frame outside this package, past an application's presets that only return the wrapper."""
    frame = inspect.currentframe()
    while frame is not None and (_is_in_this_package(frame) or _returns_result_of_call(frame)):
        frame = frame.f_back
    return frame


def _is_in_this_package(frame: FrameType) -> bool:
    return bool(frame.f_globals.get("__name__", "").startswith("peercore.ratelimit."))


def _returns_result_of_call(frame: FrameType) -> bool:
    """Return whether the frame's next instruction returns the result of its running call."""
    following = (opcode.opname[each] for each in frame.f_code.co_code[frame.f_lasti + 2 :: 2])
    return next((name for name in following if name != "CACHE"), "") == "RETURN_VALUE"


def _follows_definition(frame: FrameType) -> bool:
    """Return whether the frame's previous instruction created the function, so that no decorator is below."""
    previous = frame.f_code.co_code[frame.f_lasti - 2]  # an instruction has two bytes
    return opcode.opname[previous] in ("MAKE_FUNCTION", "SET_FUNCTION_ATTRIBUTE")


def _layers(func: Any) -> list[Any]:
    """Return `func` and the functions that it wraps, the innermost last."""
    wrappers: list[Any] = []
    innermost = inspect.unwrap(func, stop=wrappers.append)
    return [*wrappers, innermost]


def _is_defining(frame: FrameType, code: CodeType) -> bool:
    """Return whether the frame is executing the ``def`` statement of `code`, whose first line is its top decorator."""
    last_line = max(line or 0 for _, _, line in code.co_lines())
    return frame.f_code.co_filename == code.co_filename and code.co_firstlineno <= frame.f_lineno <= last_line


def _objects_since(oldest: object) -> Iterator[Any]:
    """Yield at least the objects that were created after `oldest`. None of them is in an older generation."""
    for generation in _GENERATIONS:
        has_oldest = False
        for each in reversed(gc.get_objects(generation)):
            if each is oldest:
                if generation == 0:  # which is in order of creation, since no collection has rearranged it
                    return
                has_oldest = True
            yield each
        if has_oldest:
            return


def _has_pending_route_decorator() -> bool:
    """Return whether a result of a call such as ``app.get(path)`` is alive.

    Python evaluates all decorators of a ``def`` first, and frees each once it has been applied. So this one is above.
    """
    return any(
        type(each) is FunctionType and each.__name__ == "decorator" and str(each.__module__).startswith(_FRAMEWORKS)
        for generation in _GENERATIONS
        for each in gc.get_objects(generation)
    )
