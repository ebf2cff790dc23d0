"""Streams the items of a generator agent to its caller, in order and with backpressure.

A stream is a call that stays open until its last item has arrived. It is therefore authorized, counted and cancelled
like any call, and only its response proves that it is complete. The items are sent separately, in numbered frames.

`Server` creates a `Writer`, which batches small items and pauses the generator when its credit is used up.
`Mesh.stream` creates a `Reader`, which reorders the frames and returns credit as the application consumes them.
docs/internals/formats/agents.md specifies the frames.
"""

from __future__ import annotations

import asyncio
import contextvars
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import aclosing
from typing import Any

from peercore import cbor
from peercore.agents import rpc
from peercore.agents.rpc import Interrupted, RpcError
from peercore.base import clock
from peercore.base.task_group import TaskGroup
from peercore.node.errors import NodeError
from peercore.node.gate import work_for

ITEMS, BYTES, END, READ = range(6, 10)
"""Frame kinds: items as CBOR, items as raw bytes, the end, and returned credit. Sessions use the kinds 1 to 5."""

Post = Callable[[int, int, Any], object]
"""Sends a frame's sequence, kind and value to the other end."""

_MAX_ITEM_BYTES = rpc.MAX_MESSAGE_BYTES + 5  # 5 for the CBOR header, so that a 16 MiB byte string fits
_BATCH_BYTES = 60_000  # an ordered stream sends this much without splitting it
_WINDOW = 4 << 20  # the flow-control window, in bytes
_MAX_UNREAD = _WINDOW + 3 * _BATCH_BYTES + _MAX_ITEM_BYTES  # a frame may begin while the window has any room
# What a frame and an item take in memory beyond their bytes. Both ends must count alike.
_FRAME_OVERHEAD = 256
_ITEM_OVERHEAD = 40
_CLOSED_MESSAGE = "this stream was closed when its reader left it: call `stream` again"
_SLICE_S = 0.001
"""How long a generator that never awaits may run before the writer yields to the event loop."""


class Writer:
    """The sending end of a stream, on the agent's node.

    `post` sends a small frame, and `drain` waits while too many of those are queued. `send_large` sends a frame that
    would delay all other streams, by a route on which it may arrive out of order. A local stream needs only `post`.
    """

    def __init__(
        self,
        post: Post,
        send_large: Callable[[int, int, Any], Awaitable[object]] | None = None,
        drain: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._post = post
        self._send_large = send_large
        self._drain = drain
        self._batch: list[bytes] = []
        self._sending = TaskGroup()
        self._sequence = 0
        self._credit = _WINDOW
        self._end_acknowledged = False
        self._changed = asyncio.Event()
        self._failure: str | None = None

    async def run(self, items: AsyncGenerator[Any], shares_frames: bool) -> None:
        """Send all items, and wait until they have arrived. Then raise the generator's error, if any.

        With `shares_frames`, items that are yielded in quick succession are batched into one frame.
        """
        # In a task of its own, so that a generator which swallows its cancellation cannot pass for a complete one.
        pump = asyncio.create_task(self._pump(items, shares_frames, asyncio.current_task()))
        try:
            await asyncio.wait([pump])
            self._flush()
            self._send(END, [])
            await self._until(lambda: self._end_acknowledged)
        finally:
            self._failure = self._failure or "the stream was closed"
            self._batch.clear()
            self._sending.cancel()
            pump.add_done_callback(_ignore_exception)
            if pump.cancel():
                await asyncio.wait([pump])

        if pump.cancelled():
            raise Interrupted("the agent has awaited something that was cancelled")
        pump.result()

    def on_frame(self, sequence: int, kind: int, value: object) -> None:
        """Handle an untrusted frame from the reader: returned credit, or the acknowledgement of the end."""
        if kind == READ and type(value) is int and value > 0:
            self._credit = min(self._credit + value, _WINDOW)
        self._end_acknowledged |= kind == END
        self._changed.set()

    async def _pump(self, items: AsyncGenerator[Any], shares_frames: bool, call: object) -> None:
        """Run the generator, and send its items. `call` is the task that awaits this one."""
        work_for(call)
        encode: Callable[[Any], bytes] = cbor.encode
        batch = self._batch
        now = clock.monotonic
        room = 0  # bytes left in the current batch
        slice_end = 0.0
        async with aclosing(items):
            async for item in items:
                if batch and now() < slice_end:  # the common case in a burst
                    try:
                        room -= len(data := encode(item)) + _ITEM_OVERHEAD
                        if room >= 0:
                            batch.append(data)
                            continue
                    except TypeError, ValueError:
                        encode = encode_item  # the item may be a model; `_begin_frame` reports other causes

                self._flush()
                room = self._begin_frame(item)
                item = data = b""  # frees both before the wait, since they may be large
                if batch and shares_frames and self._credit > 0 and now() < slice_end:
                    asyncio.get_running_loop().call_soon(self._flush)  # runs as soon as the generator awaits
                else:
                    await self._pause()
                    slice_end = now() + _SLICE_S

    def _begin_frame(self, item: Any) -> int:
        """Send a large item, or start a batch with a small one. Return how many more bytes fit into the batch."""
        self._raise_if_failed()
        is_raw = type(item) is bytes and _BATCH_BYTES < len(item) <= rpc.MAX_MESSAGE_BYTES  # it saves two copies
        try:
            data = item if is_raw else encode_item(item)
            if len(data) > _MAX_ITEM_BYTES:
                raise ValueError(f"its {len(data)} bytes exceed the limit of 16 MiB")
        except (TypeError, ValueError) as error:
            raise Interrupted(f"an item of the stream cannot be sent: {error}") from None
        if len(data) > _BATCH_BYTES:
            self._send(BYTES if is_raw else ITEMS, [data])
        else:
            self._batch.append(data)
        return _BATCH_BYTES - len(data) - _ITEM_OVERHEAD

    async def _pause(self) -> None:
        """Flush the batch, yield to the event loop, and wait for credit."""
        self._flush()
        await asyncio.sleep(0)
        if self._drain:
            await self._drain()
        await self._until(lambda: self._credit > 0)

    def _flush(self) -> None:
        if self._batch:
            self._send(ITEMS, self._batch.copy())
            self._batch.clear()

    def _send(self, kind: int, parts: list[bytes]) -> None:
        self._sequence += 1
        self._credit -= _cost_of(parts)
        if self._send_large and parts and len(parts[0]) > _BATCH_BYTES:
            self._sending.spawn(self._deliver(self._send_large, self._sequence, kind, parts))
            return
        try:
            self._post(self._sequence, kind, parts)
        except NodeError as error:
            self._fail(error)

    async def _deliver(self, send: Callable[..., Awaitable[object]], *frame: object) -> None:
        try:
            await send(*frame)
        except NodeError as error:
            self._fail(error)

    def _fail(self, error: NodeError) -> None:
        self._failure = self._failure or f"a part of the stream was lost: {error}"
        self._changed.set()

    def _raise_if_failed(self) -> None:
        if self._failure:
            raise Interrupted(self._failure)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not (self._failure or condition()):
            self._changed.clear()
            await self._changed.wait()
        self._raise_if_failed()


class Reader:
    """The receiving end of a stream. `timeout` limits each wait for an item, and errors name the `target`."""

    _post: Post

    def __init__(self, target: str, timeout: float | None, check_loop: Callable[[], None] = lambda: None) -> None:
        self._target = target
        self._timeout = timeout
        self._check_loop = check_loop
        self._context = contextvars.copy_context()  # with the caller's span, which may end before the first read
        self._frames: dict[int, tuple[int, list[bytes], int]] = {}  # by sequence: kind, parts and cost
        self._arrived = 0  # all frames up to this sequence number have arrived
        self._taken = 0  # all frames up to this sequence number have been consumed
        self._unread = 0  # bytes received for which no credit has been returned
        self._unreported = 0  # the part of `_unread` that has been consumed
        self._is_complete = False
        self._changed = asyncio.Event()
        self.failure: RpcError | None = None
        """Why this end has given up."""
        self.was_abandoned = False
        """Whether reading has ended before the stream's end."""

    def connect(self, post: Post) -> None:
        """Set how frames are sent to the provider. A failover calls this again. Raises Interrupted."""
        if self._arrived or self._frames:
            raise Interrupted("a provider has refused the stream after it had begun")
        self._post = post

    def on_frame(self, sequence: int, kind: int, value: object) -> None:
        """Buffer an untrusted frame from the writer, which may arrive out of order."""
        if self.failure or not sequence:  # sequence 0 is a later release's frame outside the stream
            return
        parts = value if kind in (ITEMS, BYTES) else []  # a later release's kind only counts in the sequence
        if type(parts) is not list or not set(map(type, parts)) <= {bytes}:
            return self._fail(Interrupted("the stream got a malformed frame"))

        cost = _cost_of(parts)
        self._unread += cost
        is_duplicate = sequence <= self._arrived or sequence in self._frames
        if is_duplicate or self._unread > _MAX_UNREAD:
            return self._fail(Interrupted("the stream got a frame twice, or more than its window"))

        self._frames[sequence] = kind, parts, cost
        while frame := self._frames.get(self._arrived + 1):
            self._arrived += 1
            if frame[0] == END:
                self._is_complete = True
                self._post(0, END, None)
        self._changed.set()

    async def read(self, call: Callable[[], Coroutine[Any, Any, Any]]) -> AsyncGenerator[Any]:
        """Make the call, and yield its items. Raises RpcError."""
        task = self._context.run(asyncio.create_task, call())
        task.add_done_callback(_ignore_exception)
        task.add_done_callback(lambda _: self._changed.set())
        try:
            while await self._wait(task):
                kind, parts = self._take()
                try:
                    for item in parts if kind == BYTES else map(cbor.decode, parts):
                        yield item
                except cbor.CborError as error:
                    raise Interrupted(f"an item of the stream cannot be read: {error}") from None
        except BaseException:
            self.was_abandoned = True
            raise
        finally:
            task.cancel()  # without a wait, so that it also works where the garbage collector closes this generator

    async def _wait(self, call: asyncio.Task[Any]) -> bool:
        """Wait for the next frame. Return False at the end of a complete stream. Raises RpcError."""
        self._check_loop()
        if self._taken < self._arrived:
            await asyncio.sleep(0)  # otherwise a consumer that never awaits would starve the event loop
            return True

        timer = None if self._timeout is None else call.get_loop().call_later(self._timeout, self._time_out, call)
        try:
            while not (self._taken < self._arrived or self.failure or call.done()):
                self._changed.clear()
                await self._changed.wait()
        finally:
            if timer:
                timer.cancel()

        if self._taken < self._arrived:
            return True
        if self.failure:
            raise self.failure
        if not call.cancelled():
            call.result()
        if call.cancelled() or not self._is_complete:
            raise Interrupted(f"the stream of {self._target!r} was cut off")
        return False

    def _take(self) -> tuple[int, list[bytes]]:
        """Return the next frame's kind and parts. Credit goes back once a quarter of the window is consumed."""
        self._taken += 1
        kind, parts, cost = self._frames.pop(self._taken)
        self._unreported += cost
        if self._unreported >= _WINDOW // 4 and not self._is_complete:
            read = self._unreported
            self._unreported = 0
            self._unread -= read
            self._post(0, READ, read)
        return kind, parts

    def _time_out(self, call: asyncio.Task[Any]) -> None:
        if self._taken == self._arrived and not call.done():  # either may have happened in this turn of the loop
            self._fail(rpc.TimedOut(self._target, self._timeout or 0.0))

    def _fail(self, error: RpcError) -> None:
        self.failure = self.failure or error
        self._changed.set()


class Items(AsyncIterator[Any]):
    """The async iterator that `Mesh.stream` returns.

    Leaving an ``async for`` loop must cancel the call, even if the application keeps this object. `__aiter__`
    therefore gives the loop the only strong reference to the generator, which Python closes when the loop drops it.
    """

    def __init__(self, reader: Reader, call: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        generator: Any = reader.read(call)
        self._reader = reader
        self._strong_ref = generator
        self._weak_ref = weakref.ref(generator)

    def __aiter__(self) -> AsyncIterator[Any]:
        iteration = self._iteration()
        self._strong_ref = None
        return iteration

    def __anext__(self) -> Coroutine[Any, Any, Any]:
        return self._iteration().__anext__()

    async def aclose(self) -> None:
        """End the stream."""
        if generator := self._weak_ref():
            self._reader.was_abandoned = True
            await generator.aclose()

    def _iteration(self) -> _Iteration:
        if (generator := self._weak_ref()) is None:
            raise RuntimeError(_CLOSED_MESSAGE)
        return _Iteration(self._reader, generator)


class _Iteration(AsyncIterator[Any]):
    """Iterates over the generator, but raises if an error or a cancellation has closed it.

    A closed generator raises StopAsyncIteration, so a truncated stream would otherwise look complete.
    """

    def __init__(self, reader: Reader, generator: AsyncGenerator[Any]) -> None:
        self._reader = reader
        self._next = generator.__anext__
        self.aclose = generator.aclose

    def __anext__(self) -> Coroutine[Any, Any, Any]:
        if self._reader.was_abandoned:
            raise RuntimeError(_CLOSED_MESSAGE)
        return self._next()


def encode_item(item: Any, encode: Callable[[Any], bytes] = cbor.encode) -> bytes:
    """Return an item's CBOR, with its models in the form that they have in params. Raises TypeError or ValueError."""
    try:
        return encode(item)
    except TypeError:
        try:
            return encode(rpc.without_models(item))
        except RecursionError:
            raise ValueError("it contains itself, or is nested too deeply") from None


def _cost_of(parts: list[bytes]) -> int:
    """Return how many bytes a frame counts against the window."""
    return _FRAME_OVERHEAD + _ITEM_OVERHEAD * len(parts) + sum(map(len, parts))


def _ignore_exception(task: asyncio.Task[Any]) -> None:
    """Keep asyncio from logging an error that came after its stream was closed."""
    if not task.cancelled():
        task.exception()
