"""The class from which users derive their tasks.

A worker rebuilds a task from its class name and its fields. `Task` therefore turns each subclass into a dataclass,
checks that the fields are enough to rebuild it, and registers it in classes.py. The methods are in `BaseTask`, which
the rest of this package uses because it does not depend on `Mesh`.
"""

from __future__ import annotations

import dataclasses
from dataclasses import is_dataclass
from typing import TYPE_CHECKING, Any, dataclass_transform

from peercore.base.lazy_annotations import own_annotations, signature_of
from peercore.mesh.tasks import classes
from peercore.mesh.tasks.base_task import BaseTask

if TYPE_CHECKING:
    from peercore.mesh.mesh import Mesh


@dataclass_transform()
class Task(BaseTask):
    """The base class for a kind of work. Declare fields in a subclass, and override `process`.

    Each subclass is a dataclass. Its fields may hold anything that `peercore.cbor` encodes, and typed values
    such as dataclasses.

    Attributes
    ----------
    id
        The id of the task's job.
    attempt
        The number of this attempt, from 1.
    submitter
        The name of the member that submitted the task, also after another member has taken the job over.
    mesh
        The `Mesh` of the member on which the method runs.
    inputs
        In `process`, the results of the jobs that were given as ``after=``, in their order.
    cancelled
        Whether the attempt should end. A synchronous `process` has to check this. An async one is cancelled.

    Examples
    --------
    .. code-block:: python

        import asyncio

        from peercore import Mesh
        from peercore.tasks import Task

        class CountWords(Task):
            text: str

            def process(self) -> int:
                return len(self.text.split())

        async def main() -> None:
            async with Mesh("state/tasks", create=True, listen=None) as mesh:
                mesh.tasks.serve(CountWords)
                job = await mesh.tasks.submit(CountWords("one two"))
                print(await job.result())  # 2

        asyncio.run(main())
    """

    mesh: Mesh

    def __init_subclass__(cls, kw_only: bool = False, **options: Any) -> None:
        super().__init_subclass__(**options)
        reserved = {*own_annotations(BaseTask), *vars(BaseTask), *vars(Task)}
        inherited = {each.name for base in cls.__mro__[1:] if is_dataclass(base) for each in dataclasses.fields(base)}
        if taken := (own_annotations(cls).keys() | inherited) & reserved:
            raise TypeError(f"{cls.__name__} cannot have a field {min(taken)!r}, because Task uses that name")

        # `dataclass` deletes the `field()` objects that have no default from the class. They are put back, because a
        # subclass with its own @dataclass decorator is processed a second time, and needs the default factories.
        declared = {name: each for name, each in vars(cls).items() if isinstance(each, dataclasses.Field)}
        if "__dataclass_fields__" not in vars(cls):
            dataclasses.dataclass(kw_only=kw_only)(cls)
        for name in declared.keys() - vars(cls).keys():
            setattr(cls, name, declared[name])
        _check_arguments(cls)
        classes.register(cls)


def _check_arguments(cls: Any) -> None:
    """Refuse an `__init__` or an `InitVar` whose arguments would not reach the worker."""
    parameters = list(signature_of(cls.__init__, follow_wrapped=False).parameters.values())[1:]
    named = {each.name for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)}
    if lost := named - {each.name for each in dataclasses.fields(cls)}:
        raise TypeError(f"{cls.__name__} must declare {min(lost)!r} as a field, because only fields reach the worker")
