"""Runs a `process` method that yields, by emitting each value.

Generators are recognized by what `process` returns, so that it may have a decorator. They use `BaseTask.emit` directly,
because the task may have an `emit` of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, closing
from inspect import isawaitable
from types import AsyncGeneratorType, GeneratorType
from typing import Any

from peercore.mesh.tasks.base_task import BaseTask


def call_process(task: BaseTask) -> Any:
    """Call `process`, and return the job's result or an awaitable of it."""
    result = task.process()
    if isawaitable(result):  # a generator-based coroutine is a generator too
        return result
    if isinstance(result, AsyncGeneratorType):
        return _emit_async(task, result)
    if isinstance(result, GeneratorType):
        return _emit_sync(task, result)
    return result


async def _emit_async(task: BaseTask, items: AsyncGenerator[Any]) -> None:
    """Pass a cancellation on to the generator, whose own ``asyncio.timeout`` or task group may have caused it."""
    async with aclosing(items):
        next_item = anext(items)
        while True:
            try:
                item = await next_item
            except StopAsyncIteration:
                return
            try:
                await BaseTask.emit(task, item)
            except asyncio.CancelledError as cancellation:
                next_item = items.athrow(cancellation)
            else:
                next_item = anext(items)


def _emit_sync(task: BaseTask, items: Generator[Any, None, Any]) -> Any:
    """Return the generator's return value. A cancellation or a timeout closes it at its next ``yield``."""
    with closing(items):
        while not task.cancelled:
            try:
                item = next(items)
            except StopIteration as end:
                return end.value
            BaseTask.emit(task, item)
    return None
