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
    """A piece of work. Each subclass is a dataclass, whose fields hold whatever `peercore.cbor` encodes.

    Attributes
    ----------
    id, attempt, submitter
        The job's id, the number of this attempt from 1, and the name of the member that gave it.
    mesh
        The member on which the method runs.
    inputs
        In `process`, the results of the jobs in `after`, in their order.
    cancelled
        Whether the attempt should end. A plain `process` has to look, and an async one is cancelled.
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
        """Do the work on a worker, and return the result. It is async, or a plain def that gets a thread."""
        raise NotImplementedError(f"{type(self).__name__} has no process method")

    def success(self, result: Any) -> Any:
        """Take the result on the submitter, at least once. It is async, or a plain def that runs on the loop."""

    def failure(self, error: Any) -> Any:
        """As `success`, with the `TaskFailed` of a job that has failed for good or was cancelled."""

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
