"""The base class of tasks."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Awaitable, Callable, Generator, Sequence
from typing import TYPE_CHECKING, Any

from peercore.base.options import read_number

if TYPE_CHECKING:
    from typing_extensions import dataclass_transform

    from peercore.mesh.mesh import Mesh
else:

    def dataclass_transform():  # only type checkers need it, and Python 3.10 lacks it
        return lambda cls: cls


CLASSES: dict[str, type[Task]] = {}
"""The latest class of each name. Only the hooks of stored jobs are found here, never what a worker runs."""


class _Pause:
    """Lets other tasks run if it is awaited. Unlike a coroutine, it need not be."""

    def __await__(self) -> Generator[None, None, None]:
        yield


@dataclass_transform()
class Task:
    """The base class for a kind of work. Declare fields in a subclass, and override `process`.

    Each subclass is a dataclass. Its fields may hold anything that `peercore.cbor` encodes.

    Attributes
    ----------
    id
        The id of the task's job.
    attempt
        The number of this attempt, from 1.
    submitter
        The name of the member that submitted the task.
    mesh
        The `Mesh` of the member on which the method runs.
    inputs
        In `process`, the results of the jobs that were given as ``after=``, in their order.
    cancelled
        Whether the attempt should end. A plain `process` has to check this attribute. An async `process` is cancelled.
    """

    id: str
    attempt: int
    submitter: str
    mesh: Mesh
    inputs: Sequence[Any] = ()
    cancelled: bool = False
    _on_progress: Callable[[float], None] | None = None

    def __init_subclass__(cls, kw_only: bool = False, **options: Any) -> None:
        super().__init_subclass__(**options)
        if taken := inspect.get_annotations(cls).keys() & {*inspect.get_annotations(Task), *vars(Task)}:
            raise TypeError(f"{cls.__name__} cannot have a field {min(taken)!r}, because Task uses that name")
        declared = {name: each for name, each in vars(cls).items() if isinstance(each, dataclasses.Field)}
        if "__dataclass_fields__" not in vars(cls):
            dataclasses.dataclass(kw_only=kw_only)(cls)
        for name in declared.keys() - vars(cls).keys():
            setattr(cls, name, declared[name])  # an explicit @dataclass comes next, and needs the default factories
        _check_arguments(cls)
        CLASSES[cls.__name__] = cls

    def process(self) -> Any:
        """Do the work on a worker, and return the result. The override may be async; a plain one runs in a thread."""
        raise NotImplementedError(f"{type(self).__name__} has no process method")

    def success(self, result: Any) -> Any:
        """Receive the result on the submitter. The mesh calls this method at least once for a job that is done.

        The override may be async or plain. A plain one runs on the event loop.
        """

    def failure(self, error: Any) -> Any:
        """Receive the `TaskFailed` of a job that has failed for good or was cancelled. It runs like `success`."""

    def progress(self, fraction: float) -> Awaitable[None]:
        """Report how much is done, from 0 to 1. A plain `process` calls it without `await`."""
        fraction = read_number("progress", fraction, 0, 1)
        if self._on_progress is not None:
            self._on_progress(fraction)
        return _Pause()


def _check_arguments(cls: Any) -> None:
    """Refuse an `__init__` or an `InitVar` whose arguments would not reach the worker."""
    signature = inspect.getfullargspec(cls.__init__)
    if lost := {*signature.args[1:], *signature.kwonlyargs} - {each.name for each in dataclasses.fields(cls)}:
        raise TypeError(f"{cls.__name__} must declare {min(lost)!r} as a field, because only fields reach the worker")


def route_of(kind: str) -> str:
    """Return the name under which the tasks of a class travel."""
    return f"{kind}.process"


def fields_of(task: Any) -> dict[str, Any]:
    """Return the arguments from which a worker builds the task again."""
    return {each.name: getattr(task, each.name) for each in dataclasses.fields(task) if each.init}


def has_hooks(cls: type[Task]) -> bool:
    """Return whether a class has its own `success` or `failure`."""
    return cls.success is not Task.success or cls.failure is not Task.failure
