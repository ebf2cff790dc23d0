"""The parts of a `SyncMesh`. Each method hands its work to the mesh's thread, and waits for it."""

from __future__ import annotations

import copy
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import islice
from typing import Any, Generic, TypeVar, cast, overload

from peercore.base.options import Unpack, check_int
from peercore.mesh.member_list import Member
from peercore.mesh.spaces.events import Event
from peercore.mesh.spaces.space import Space
from peercore.mesh.spaces.state import SharedCounter, SharedMap, SharedSet
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.tasks import Job, JobOptions, Tasks
from peercore.mesh.tasks.typed import AsyncTaskOf, Result, TaskOf
from peercore.node.errors import NodeClosed
from peercore.topics import Topics

__all__ = ["SyncItems", "SyncJob", "SyncSpace", "SyncTasks", "SyncTopics"]

Run = Callable[..., Any]
"""Calls a function with arguments on the mesh's thread, and returns its awaited result."""
_Item = TypeVar("_Item")
_END = object()


class _Options(JobOptions, total=False):
    delay: float
    after: Iterable[SyncJob]


class _SubmitOptions(_Options, total=False):
    id: str | None


class SyncJob(Generic[Result]):
    """The handle of a task that a `SyncMesh` has submitted. It works like `Job`."""

    def __init__(self, run: Run, job: Job[Result]) -> None:
        self._run = run
        self._job = job

    @property
    def id(self) -> str:
        """The job's id, by which `SyncTasks.get` finds it again."""
        return self._job.id

    @property
    def status(self) -> str:
        """The same as `Job.status`."""
        return self._job.status

    @property
    def progress(self) -> float:
        """The same as `Job.progress`."""
        return self._job.progress

    def result(self, timeout: float | None = None) -> Result:
        """Wait for the job's result, and return it, as `Job.result` does.

        Raises
        ------
        TimeoutError
            The job has not ended within `timeout` seconds. It goes on.
        """
        return cast(Result, self._run(self._job.result, timeout))

    def cancel(self) -> bool:
        """Cancel the job, as `Job.cancel` does."""
        return cast(bool, self._run(self._job.cancel))

    def repeat(self) -> None:
        """Start a job that has ended again, as `Job.repeat` does."""
        self._run(self._job.repeat)

    def __repr__(self) -> str:
        return repr(self._job).replace("<Job", "<SyncJob", 1)


class SyncTasks:
    """Submits and serves tasks as `Tasks` does. Use it as ``mesh.tasks`` of a `SyncMesh`."""

    def __init__(
        self,
        run: Run,
        tasks: Callable[[], Tasks],
        serve: Callable[..., None] | None = None,
        schedule: Callable[..., None] | None = None,
    ) -> None:
        self._run = run
        self._tasks = tasks
        self._serve = serve or (lambda cls, **options: run(partial(tasks().serve, cls, **options)))
        self._schedule = schedule or (lambda task, **options: run(partial(tasks().schedule, task, **options)))

    def serve(
        self,
        cls: type[BaseTask],
        *,
        concurrency: int = 1,
        allow: Iterable[str] | Callable[[str], object] | None = None,
        grace: float = 30,
        processes: bool = False,
        max_tasks_per_child: int | None = None,
    ) -> None:
        """Make this member a worker for one class, as `Tasks.serve` does. It holds for each start, also in a fork."""
        self._serve(
            cls,
            concurrency=concurrency,
            allow=allow,
            grace=grace,
            processes=processes,
            max_tasks_per_child=max_tasks_per_child,
        )

    @overload
    def submit(self, task: AsyncTaskOf[_Item], **options: Unpack[_SubmitOptions]) -> SyncJob[_Item]: ...

    @overload
    def submit(self, task: TaskOf[_Item], **options: Unpack[_SubmitOptions]) -> SyncJob[_Item]: ...

    def submit(self, task: Any, **options: Unpack[_SubmitOptions]) -> SyncJob[Any]:
        """Submit a task, and return its job once that is on disk. The options are those of `Tasks.submit`."""
        return SyncJob(self._run, self._run(partial(self._tasks().submit, task, **_with_plain_jobs(options))))

    def schedule(
        self,
        task: BaseTask,
        *,
        id: str,
        every: float | timedelta | None = None,
        cron: str | None = None,
        timezone: str | None = None,
        **options: Unpack[JobOptions],
    ) -> None:
        """Submit a task periodically, as `Tasks.schedule` does. It applies to each start, also in a fork."""
        self._schedule(task, id=id, every=every, cron=cron, timezone=timezone, **options)

    def get(self, id: str) -> SyncJob[Any]:
        """Return the job with this id, as `Tasks.get` does."""
        return SyncJob(self._run, self._run(self._tasks().get, id))

    @overload
    def map(
        self, tasks: Iterable[AsyncTaskOf[_Item]], *, window: int = 256, **options: Unpack[_Options]
    ) -> Generator[_Item, None, None]: ...

    @overload
    def map(
        self, tasks: Iterable[TaskOf[_Item]], *, window: int = 256, **options: Unpack[_Options]
    ) -> Generator[_Item, None, None]: ...

    def map(
        self, tasks: Iterable[Any], *, window: int = 256, **options: Unpack[_Options]
    ) -> Generator[Any, None, None]:
        """Submit many tasks, and yield their results in order, as `Tasks.map` does.

        `tasks` is read on the caller's thread, so it may block.
        """
        source = iter(tasks)
        if not isinstance(tasks, list | tuple):
            source = map(copy.deepcopy, source)  # it may refill a list for its next task
        ahead: deque[BaseTask] = deque(islice(source, check_int("window", window)))
        read: Any = iter(lambda: ahead.popleft() if ahead else _END, _END)
        for result in SyncItems[Any](self._run, self._tasks().map(read, window=window, **_with_plain_jobs(options))):
            yield result
            ahead.extend(islice(source, 1))  # for the place in the window that has become free


class SyncTopics:
    """Publishes as `Topics` does. Use it as ``mesh.topics`` of a `SyncMesh`."""

    def __init__(self, run: Run, topics: Callable[[], Topics]) -> None:
        self._run = run
        self._topics = topics

    def publish(self, topic: str, payload: Any, qos: int = 0, retain: bool = False) -> bool | None:
        """Send a message to every matching subscription, as `Topics.publish` does."""
        return cast("bool | None", self._run(self._topics().publish, topic, payload, qos, retain))


class SyncSpace:
    """A `Space` that any thread may use, as may its maps, sets and counters. `SyncMesh.space` returns it.

    Attributes
    ----------
    name, members
        The same as those of a `Space`.
    """

    def __init__(self, run: Run, space: Space) -> None:
        self._run = run
        self._space = space
        self.name = space.name
        self.members = space.members

    def map(self, name: str) -> SharedMap:
        """Return the map of this name, as `Space.map` does."""
        return _Map(self._run, self._run(self._space.map, name))

    def set(self, name: str) -> SharedSet:
        """Return the set of this name, as `Space.set` does."""
        return _Set(self._run, self._run(self._space.set, name))

    def counter(self, name: str) -> SharedCounter:
        """Return the counter of this name, as `Space.counter` does."""
        return _Counter(self._run, self._run(self._space.counter, name))

    def append(self, kind: str, payload: Any = None, *, to: str | Iterable[str] | None = None) -> Event:
        """Add an event to the log, as `Space.append` does."""
        return cast(Event, self._run(partial(self._space.append, kind, payload, to=to)))

    def history(self) -> list[Event]:
        """Return all events, as `Space.history` does."""
        return cast("list[Event]", self._run(self._space.history))

    def flush(self) -> None:
        """Wait until all earlier changes are on this member's disk, as `Space.flush` does."""
        self._run(self._space.flush)

    def sync(self) -> list[str]:
        """Exchange changes with the reachable members, and return their names, as `Space.sync` does."""
        return cast("list[str]", self._run(self._space.sync))

    def __repr__(self) -> str:
        return repr(self._space).replace("<Space", "<SyncSpace", 1)


def _handed_over(name: str) -> Any:
    """Return a method that runs whole on the mesh's thread, so that no other thread gets between its steps."""
    return lambda self, *arguments, **options: self._run(partial(getattr(self._view, name), *arguments, **options))


class _Proxy:
    def __init__(self, run: Run, view: Any) -> None:
        self._run = run
        self._view = view

    def __repr__(self) -> str:
        return repr(self._view)


class _KeyedProxy(_Proxy):
    __contains__, __iter__, __len__ = map(_handed_over, ("__contains__", "__iter__", "__len__"))
    clear, pop = map(_handed_over, ("clear", "pop"))


class _Map(_KeyedProxy, SharedMap):
    __getitem__, __setitem__, __delitem__ = map(_handed_over, ("__getitem__", "__setitem__", "__delitem__"))
    items, values, popitem, setdefault = map(_handed_over, ("items", "values", "popitem", "setdefault"))


class _Set(_KeyedProxy, SharedSet):
    add, discard, remove = map(_handed_over, ("add", "discard", "remove"))


class _Counter(_Proxy, SharedCounter):
    add = _handed_over("add")

    @property
    def value(self) -> int:
        return cast(int, self._run(getattr, self._view, "value"))


class MemberCopies(Mapping[str, Member]):
    """Copies of the members by name. A peer id works as a key too."""

    def __init__(self, members: Mapping[str, Member]) -> None:
        self._by_name = {name: copy.copy(each) for name, each in members.items()}
        self._by_id = {each.peer_id: each for each in self._by_name.values()}

    def __getitem__(self, key: str) -> Member:
        return self._by_id.get(key) or self._by_name[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._by_name)

    def __len__(self) -> int:
        return len(self._by_name)

    def __repr__(self) -> str:
        return f"<members: {', '.join(f'{name} ({each.status})' for name, each in self.items())}>"


class SyncItems(Iterator[_Item]):
    """The items of an async iterator on the mesh's thread. If it is dropped, that thread's loop closes the source."""

    def __init__(self, run: Run, source: Any) -> None:
        self._run = run
        self._source = source

    def __iter__(self) -> SyncItems[_Item]:
        return SyncItems(self._run, aiter(self._source))  # by which a stream notices that its loop was left

    def __next__(self) -> _Item:
        if (item := self._run(anext, self._source, _END)) is _END:
            raise StopIteration
        return cast(_Item, item)

    def close(self) -> None:
        """End the iteration."""
        with suppress(NodeClosed):
            self._run(self._source.aclose)


def _with_plain_jobs(options: Mapping[str, Any]) -> dict[str, Any]:
    if isinstance(after := options.get("after", ()), SyncJob):
        return {**options, "after": after._job}  # for the error that says what to write
    return {**options, "after": [each._job if isinstance(each, SyncJob) else each for each in after]}
