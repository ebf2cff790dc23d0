"""Blocking wrappers for the tasks, jobs, topics, spaces and streams of a `SyncMesh`.

The objects of a `Mesh` may be used only on its event loop, but a synchronous application calls from any thread. Each
wrapper therefore gets a ``run`` function from `SyncMesh`, which makes a call on the loop's thread and waits for the
result. `SyncTasks` and `SyncTopics` look up the wrapped object for every call, because a fork replaces the `Mesh`.
"""

from __future__ import annotations

import copy
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta, tzinfo
from functools import partial
from itertools import islice
from typing import Any, Generic, Unpack, cast, overload

from peercore.base.options import check_int
from peercore.mesh.member_list import Member
from peercore.mesh.spaces.events import Event
from peercore.mesh.spaces.space import Space
from peercore.mesh.spaces.state import SharedCounter, SharedMap, SharedSet
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.output.events import JobEvent
from peercore.mesh.tasks.tasks import Job, JobOptions, Result, Tasks
from peercore.mesh.tasks.typed import AsyncTaskOf, TaskOf
from peercore.node.errors import NodeClosed
from peercore.topics import Topics

__all__ = ["SyncItems", "SyncJob", "SyncSpace", "SyncTasks", "SyncTopics"]

RunOnLoop = Callable[..., Any]
"""Calls a function with arguments on the mesh's thread, and returns its awaited result."""
_END = object()
"""Marks the end of an iterator."""


class _MapOptions(JobOptions, total=False):
    """The options of `SyncTasks.map`. They differ from those of `Tasks.map` only in the class of the jobs."""

    delay: float | timedelta
    after: Iterable[SyncJob]
    key: str | None


class _SubmitOptions(_MapOptions, total=False):
    """The options of `SyncTasks.submit`."""

    id: str | None


class SyncJob(Generic[Result]):  # noqa: UP046
    """The handle of a task that a `SyncMesh` has submitted. It works like `Job`."""

    def __init__(self, run: RunOnLoop, job: Job[Result]) -> None:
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

    def result(self, timeout: float | timedelta | None = None) -> Result:
        """Wait for the job's result, and return it, as `Job.result` does.

        Raises
        ------
        TimeoutError
            The job has not ended within `timeout` seconds. It is not cancelled.
        """
        return cast(Result, self._run(self._job.result, timeout))

    def events(self, after: str | None = None) -> SyncItems[JobEvent]:
        """Iterate over the items that the task emits, as `Job.events` does."""
        return SyncItems(self._run, self._job.events(after))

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
        run: RunOnLoop,
        tasks: Callable[[], Tasks],
        serve: Callable[..., None],
        schedule: Callable[..., None],
    ) -> None:
        self._run = run
        self._tasks = tasks
        # These are `SyncMesh`'s own, which also work before the start and are repeated in forks.
        self._serve = serve
        self._schedule = schedule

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
        """Make this member a worker for one class, as `Tasks.serve` does. This survives restarts and forks."""
        self._serve(
            cls,
            concurrency=concurrency,
            allow=allow,
            grace=grace,
            processes=processes,
            max_tasks_per_child=max_tasks_per_child,
        )

    @overload
    def submit[Item](self, task: AsyncTaskOf[Item], **options: Unpack[_SubmitOptions]) -> SyncJob[Item]: ...

    @overload
    def submit[Item](self, task: TaskOf[Item], **options: Unpack[_SubmitOptions]) -> SyncJob[Item]: ...

    def submit(self, task: Any, **options: Unpack[_SubmitOptions]) -> SyncJob[Any]:
        """Submit a task, and return its job once that is on disk. The options are those of `Tasks.submit`."""
        return SyncJob(self._run, self._run(partial(self._tasks().submit, task, **_unwrap_jobs(options))))

    def schedule(
        self,
        task: BaseTask,
        *,
        id: str,
        every: float | timedelta | None = None,
        cron: str | None = None,
        timezone: str | tzinfo | None = None,
        **options: Unpack[JobOptions],
    ) -> None:
        """Submit a task periodically, as `Tasks.schedule` does. The schedule survives restarts and forks."""
        self._schedule(task, id=id, every=every, cron=cron, timezone=timezone, **options)

    def get(self, id: str) -> SyncJob[Any]:
        """Return the job with this id, as `Tasks.get` does."""
        return SyncJob(self._run, self._run(self._tasks().get, id))

    @overload
    def map[Item](
        self, tasks: Iterable[AsyncTaskOf[Item]], *, window: int = 256, **options: Unpack[_MapOptions]
    ) -> Generator[Item]: ...

    @overload
    def map[Item](
        self, tasks: Iterable[TaskOf[Item]], *, window: int = 256, **options: Unpack[_MapOptions]
    ) -> Generator[Item]: ...

    def map(self, tasks: Iterable[Any], *, window: int = 256, **options: Unpack[_MapOptions]) -> Generator[Any]:
        """Submit many tasks, and yield their results in order, as `Tasks.map` does.

        `tasks` is read on the caller's thread, so it may block.
        """
        source = iter(tasks)
        if not isinstance(tasks, list | tuple):
            # Tasks are read before they are submitted, and a generator may reuse a mutable value for its next task.
            source = map(copy.deepcopy, source)

        # The event loop reads only this buffer. `Tasks.map` takes one window of tasks, and then one for each result,
        # so the buffer runs out only when `source` has.
        prefetched: deque[BaseTask] = deque(islice(source, check_int("window", window)))

        def next_task() -> Any:
            return prefetched.popleft() if prefetched else _END

        results = self._tasks().map(iter(next_task, _END), window=window, **_unwrap_jobs(options))
        for result in SyncItems[Any](self._run, results):
            yield result
            prefetched.extend(islice(source, 1))


class SyncTopics:
    """Publishes as `Topics` does. Use it as ``mesh.topics`` of a `SyncMesh`."""

    def __init__(self, run: RunOnLoop, topics: Callable[[], Topics]) -> None:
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

    def __init__(self, run: RunOnLoop, space: Space) -> None:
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


def _forwarded(name: str) -> Any:
    """Return a `_Proxy` method that runs entirely on the mesh's thread, which makes even ``setdefault`` atomic."""
    return lambda self, *arguments, **options: self._run(partial(getattr(self._view, name), *arguments, **options))


class _Proxy:
    """A thread-safe stand-in for `view`, which is a map, set or counter of a space.

    Each proxy also inherits from the view's class, for its type and its derived methods. That class is never
    initialized, so every method that touches its state must be forwarded.
    """

    def __init__(self, run: RunOnLoop, view: Any) -> None:
        self._run = run
        self._view = view

    def __repr__(self) -> str:
        return repr(self._view)


class _KeyedProxy(_Proxy):
    """The methods that maps and sets have in common."""

    __contains__ = _forwarded("__contains__")
    __iter__ = _forwarded("__iter__")
    __len__ = _forwarded("__len__")
    clear = _forwarded("clear")
    pop = _forwarded("pop")


class _Map(_KeyedProxy, SharedMap):
    __getitem__ = _forwarded("__getitem__")
    __setitem__ = _forwarded("__setitem__")
    __delitem__ = _forwarded("__delitem__")
    items = _forwarded("items")
    values = _forwarded("values")
    popitem = _forwarded("popitem")
    setdefault = _forwarded("setdefault")


class _Set(_KeyedProxy, SharedSet):
    add = _forwarded("add")
    discard = _forwarded("discard")
    remove = _forwarded("remove")


class _Counter(_Proxy, SharedCounter):
    add = _forwarded("add")

    @property
    def value(self) -> int:
        return cast(int, self._run(getattr, self._view, "value"))


class MemberCopies(Mapping[str, Member]):
    """A snapshot of the members by name, which any thread may read. A peer id works as a key too."""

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
        listed = ", ".join(f"{name} ({member.status})" for name, member in self.items())
        return f"<members: {listed}>"


class SyncItems[Item](Iterator[Item]):
    """A blocking iterator over an async iterator that runs on the mesh's thread.

    If it is garbage-collected before its end, the mesh's event loop closes the async iterator.
    """

    def __init__(self, run: RunOnLoop, source: Any) -> None:
        self._run = run
        self._source = source

    def __iter__(self) -> SyncItems[Item]:
        # A ``for`` loop gets its own iterator. When that is dropped, a stream notices that the loop was left early.
        return SyncItems(self._run, aiter(self._source))

    def __next__(self) -> Item:
        if (item := self._run(anext, self._source, _END)) is _END:
            raise StopIteration
        return cast(Item, item)

    def close(self) -> None:
        """End the iteration."""
        with suppress(NodeClosed):
            self._run(self._source.aclose)


def _unwrap_jobs(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with each `SyncJob` in ``after`` replaced by its `Job`."""
    after = options.get("after", ())
    if isinstance(after, SyncJob):
        # A single job is a mistake. It is passed on so that `Tasks` raises its error, which explains the fix.
        return {**options, "after": after._job}
    jobs = [job._job if isinstance(job, SyncJob) else job for job in after]
    return {**options, "after": jobs}
