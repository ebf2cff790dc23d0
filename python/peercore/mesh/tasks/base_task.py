"""The base class of `Task`, with everything that submitters and workers use.

`Task` declares its `mesh` attribute as a `Mesh`, and `Mesh` imports this package. The package uses `BaseTask` instead,
which avoids a circular dependency.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Sequence
from typing import Any

from peercore._core import encode_cbor_in_order
from peercore.agents.items import encode_item
from peercore.base.options import read_number

MAX_ITEM_BYTES = 10 << 20

is_child_importing = False
"""Whether this is a worker's child process that imports its class. A mesh that started now would be a second worker."""


class _Pause:
    """An awaitable that yields to the event loop once. Unlike a coroutine, it may be discarded."""

    def __await__(self) -> Generator[None]:
        yield


class BaseTask:
    """The methods and attributes of `Task`, which describes them. Derive your classes from `Task`."""

    id: str
    attempt: int
    submitter: str
    mesh: object
    inputs: Sequence[Any] = ()
    cancelled: bool = False
    _on_progress: Callable[[float], None] | None = None
    _peercore_on_item: Callable[[bytes], None] | None = None

    def process(self) -> Any:
        """Do the work on a worker, and return the result. An override that is not async runs in a thread.

        Raise `peercore.errors.RetryLater` to run again later without using up a retry, or `peercore.errors.DoNotRetry`
        to fail the job at once. If the override is a generator, each value that it yields is emitted.
        """
        raise NotImplementedError(f"{type(self).__name__} has no process method")

    def success(self, result: Any) -> Any:
        """Receive the result on the submitter. The mesh calls this method at least once for a job that is done.

        The override may be async or synchronous. A synchronous one runs on the event loop. If it raises, it is retried
        after 1 s, and the delay doubles up to a day. Raise `peercore.errors.RetryLater` to choose the delay, or
        `peercore.errors.DoNotRetry` to give up.
        """

    def failure(self, error: Any) -> Any:
        """Receive the `TaskFailed` of a job that has failed permanently or was cancelled.

        It runs like `success`, but is not retried if it raises `error` itself.
        """

    def progress(self, fraction: float) -> Awaitable[None]:
        """Report how much is done, from 0 to 1. A synchronous `process` calls it without `await`."""
        fraction = read_number("progress", fraction, 0, 1)
        if self._on_progress is not None:
            self._on_progress(fraction)
        return _Pause()

    def emit(self, item: Any) -> Awaitable[None]:
        """Add an item to the output that `Job.events` reads. A synchronous `process` calls it without `await`.

        It never waits for a reader. Items that are emitted after the attempt has ended are discarded. Dataclasses and
        pydantic models arrive in their JSON form, as the items of `Mesh.stream` do.

        Raises
        ------
        TypeError, ValueError
            The item cannot be encoded in 10 MiB.
        """
        encoded = encode_item(item, encode_cbor_in_order)
        if len(encoded) > MAX_ITEM_BYTES:
            raise ValueError(f"the item would take {len(encoded)} bytes, and the limit is {MAX_ITEM_BYTES}")
        if self._peercore_on_item is not None:
            self._peercore_on_item(encoded)
        return _Pause()


def route_of(kind: str) -> str:
    """Return the route for a class name. Workers announce routes, and requests name them."""
    return f"{kind}.process"


def kind_of(route: str) -> str:
    """Return the name of the class in a route."""
    return route.rpartition(".")[0]


def has_hooks(cls: type[BaseTask]) -> bool:
    """Return whether a class has its own `success` or `failure`."""
    return cls.success is not BaseTask.success or cls.failure is not BaseTask.failure
