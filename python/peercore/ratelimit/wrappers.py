"""Wraps a function in a rate limit check, for `decorators`.

FastAPI inspects an endpoint to decide which arguments to inject, whether it is a generator, and whether it runs in a
thread. The wrapper must preserve all three. It also needs the request, so it adds a hidden dependency to the signature
where necessary.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
import types
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterator
from typing import Any, Protocol, cast

from peercore.base.lazy_annotations import signature_of

Function = Callable[..., Any]


class Check(Protocol):
    """A check that raises to deny a call. `connection` is the Request or WebSocket being served, or None."""

    def admit(self, connection: Any) -> Awaitable[None]:
        """Check a call."""

    def admit_now(self, connection: Any) -> None:
        """Check a call from code that cannot await."""


def checked(func: Function, check: Check, *, v1_2: bool) -> Function:
    """Return a wrapper of `func` that runs `check` first. With `v1_2`, that of a synchronous function is async."""
    layers = list(_layers(func))
    is_async_generator = any(map(inspect.isasyncgenfunction, layers))
    is_generator = any(map(inspect.isgeneratorfunction, layers))
    is_plain = not any(map(inspect.iscoroutinefunction, layers))
    signature = _signature(func)
    hidden = "rate_limit_connection"
    while signature is not None and hidden in signature.parameters:  # decorators are stacked
        hidden += "_"

    def from_fastapi(kwargs: dict[str, Any]) -> Any:
        connection = kwargs.pop(hidden, None)
        return connection if _is_connection(type(connection)) else None

    async def coroutine(*args: Any, **kwargs: Any) -> Any:
        connection = from_fastapi(kwargs) or _connection_in(args, kwargs)
        await check.admit(connection)
        if is_plain and connection is not None:
            from starlette.concurrency import run_in_threadpool

            result = await run_in_threadpool(functools.partial(func, *args, **kwargs))
        else:
            result = func(*args, **kwargs)
        return await result if inspect.isawaitable(result) else result

    def plain(*args: Any, **kwargs: Any) -> Any:
        check.admit_now(from_fastapi(kwargs) or _connection_in(args, kwargs))
        return func(*args, **kwargs)

    def generator(*args: Any, **kwargs: Any) -> Generator[Any, Any, Any]:
        if from_fastapi(kwargs) is None:
            check.admit_now(_connection_in(args, kwargs))
        return (yield from func(*args, **kwargs))

    async def async_generator(*args: Any, **kwargs: Any) -> AsyncGenerator[Any, Any]:
        if from_fastapi(kwargs) is None:
            await check.admit(_connection_in(args, kwargs))
        # `yield from`, spelled out: a dependency with yield must see the endpoint's exception.
        async with contextlib.aclosing(func(*args, **kwargs)) as items:
            with contextlib.suppress(StopAsyncIteration):
                resume = items.asend
                value = None
                while True:
                    item = await resume(value)
                    try:
                        value = yield item
                        resume = items.asend
                    except GeneratorExit:
                        raise
                    except BaseException as error:
                        resume = items.athrow
                        value = error

    wrapper: Any
    if is_async_generator or is_generator:
        wrapper = async_generator if is_async_generator else generator
    else:
        wrapper = plain if is_plain and not v1_2 else coroutine
    functools.update_wrapper(wrapper, func)
    if signature is not None:
        if is_generator or is_async_generator:
            # A generator's body runs after the response has started, too late for a 429, so FastAPI runs the check.
            # Other functions check in the wrapper, after the decorators above it, whose results a `key_func` may read.
            signature = _with_dependency(signature, hidden, check)
        elif not any(_is_connection(parameter.annotation) for parameter in signature.parameters.values()):
            signature = _with_dependency(signature, hidden, None)
        wrapper.__signature__ = signature
    if not (is_generator or is_async_generator):
        return cast(Function, wrapper)
    function = _GeneratorFunction(wrapper)
    functools.update_wrapper(function, wrapper)
    function.awaited = coroutine
    return function


class _GeneratorFunction(functools.partial[Any]):
    """A generator function whose calls can also be awaited, as in v1.2.

    It derives from `partial` because `inspect` looks through a partial, and so still sees a generator function.
    """

    awaited: Function

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        items = self.func(*args, **kwargs)
        kind = _AwaitableGenerator if inspect.isgenerator(items) else _AwaitableAsyncGenerator
        return kind(items, functools.partial(self.awaited, *args, **kwargs))

    def __get__(self, instance: Any, owner: Any = None) -> Any:
        return self if instance is None else types.MethodType(self, instance)


class _Awaitable:
    """Iterating checks at the first item. Awaiting checks at once, and returns the function's own generator."""

    def __init__(self, items: Any, awaited: Function) -> None:
        self._items = items
        self._awaited = awaited

    def __await__(self) -> Any:
        return self._awaited().__await__()


class _AwaitableGenerator(_Awaitable, Generator[Any, Any, Any]):
    def send(self, value: Any) -> Any:
        return self._items.send(value)

    def throw(self, *error: Any) -> Any:
        return self._items.throw(*error)

    def close(self) -> Any:
        return self._items.close()


class _AwaitableAsyncGenerator(_Awaitable, AsyncGenerator[Any, Any]):
    def asend(self, value: Any) -> Any:
        return self._items.asend(value)

    def athrow(self, *error: Any) -> Any:
        return self._items.athrow(*error)

    def aclose(self) -> Any:
        return self._items.aclose()


def _layers(func: Any) -> Iterator[Any]:
    """Yield `func` and what a call of it reaches through decorators, partials and `__call__`."""
    yield func
    if inspect.iscoroutinefunction(func) or getattr(func, "__globals__", None) is vars(contextlib):
        return  # a coroutine or a context manager, whatever it is made from
    if isinstance(func, functools.partial):
        yield from _layers(func.func)
    elif hasattr(func, "__wrapped__"):
        yield from _layers(func.__wrapped__)
    elif inspect.isfunction(type(func).__call__):
        yield from _layers(type(func).__call__)


def _signature(func: Function) -> inspect.Signature | None:
    """Return the signature with string annotations evaluated: older FastAPI would look them up in this module."""
    with contextlib.suppress(Exception):  # a name that exists only for type checkers, or not yet
        return inspect.signature(func, eval_str=True)
    with contextlib.suppress(ValueError):  # a builtin
        return signature_of(func)
    return None


def _with_dependency(signature: inspect.Signature, name: str, check: Check | None) -> inspect.Signature:
    """Add a parameter in which FastAPI passes the connection, after `check`. It does not show in OpenAPI."""
    try:
        from fastapi import Depends
        from starlette.requests import HTTPConnection
    except ImportError:
        return signature

    async def dependency(connection: Any) -> Any:
        if check is not None:
            await check.admit(connection)
        return connection

    dependency.__annotations__["connection"] = HTTPConnection
    added = inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=Depends(dependency))
    return signature.replace(parameters=sorted([*signature.parameters.values(), added], key=lambda each: each.kind))


def _is_connection(kind: Any) -> bool:
    requests = sys.modules.get("starlette.requests")
    return requests is not None and requests.HTTPConnection in getattr(kind, "__mro__", ())


def _connection_in(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Return the Request or WebSocket among the arguments, that named `request` first; None if there is none."""
    values = (kwargs.get("request"), *args, *kwargs.values())
    return next((value for value in values if _is_connection(value.__class__)), None)
