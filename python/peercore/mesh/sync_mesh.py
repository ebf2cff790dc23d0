"""peercore.SyncMesh: a member of a mesh for code that does not await."""

from __future__ import annotations

import atexit
import contextvars
import inspect
import os
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Concatenate, ParamSpec, TypeVar, cast, overload

from peercore.base.fork import reset_after_fork
from peercore.base.loop_thread import LoopThread
from peercore.mesh.member_list import Member
from peercore.mesh.mesh import Mesh
from peercore.mesh.sync_parts import MemberCopies, SyncItems, SyncSpace, SyncTasks, SyncTopics
from peercore.node.errors import NodeClosed

_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")
# With a bound that a coroutine meets too, both overloads of `run` would match, and its result would have no type.
_Plain = TypeVar("_Plain", bound="float | Collection[Any] | Callable[..., Any] | Member | None")
_Self = TypeVar("_Self", bound="SyncMesh")


def _with_arguments_of(
    source: Callable[Concatenate[Any, _Arguments], None],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Any, _Arguments], None]]:
    """Give a method another's signature, for type checkers and for `help`."""

    def decorate(method: Any) -> Any:
        method.__signature__ = inspect.signature(source)
        return method

    return decorate


def _not_running() -> NodeClosed:
    return NodeClosed("the mesh is not running: use `with SyncMesh(…)`, or call mesh.start()")


class SyncMesh:
    """Runs a `Mesh` on a thread of its own, for programs that do not use asyncio. It takes the arguments of `Mesh`.

    Use it with ``with``, or call `start` and `stop`. Any thread may use it, except the mesh's own, on which handlers
    and async agents run. Its methods wait for those of `Mesh` with the same name, and raise the same errors. Ctrl-C
    ends such a wait and cancels its work. docs/how-to/synchronous_code.md shows how to use it.

    Attributes
    ----------
    tasks
        The `SyncTasks` object, which submits tasks.
    topics
        The `SyncTopics` object, which publishes.
    """

    tasks: SyncTasks
    topics: SyncTopics

    @_with_arguments_of(Mesh.__init__)
    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._new_mesh = partial(Mesh, *arguments, **options)
        self._mesh, self._pid = self._new_mesh(), os.getpid()
        self._thread: LoopThread | None = None
        self._changing = threading.RLock()  # a signal handler may call `stop` during a stop
        self.tasks = SyncTasks(self._run, lambda: self._mesh.tasks)
        self.topics = SyncTopics(self._run, lambda: self._mesh.topics)
        reset_after_fork(self, lambda own: setattr(own, "_changing", threading.RLock()))

    def start(self) -> None:
        """Start the thread and the mesh, as `Mesh.start` does. The mesh runs until `stop`, or until the program exits.

        In the child of a fork this starts a new `Mesh`, which shares nothing with the parent's.
        """
        self._check_thread()
        with self._changing:
            if self._pid != os.getpid():
                self._mesh, self._pid, self._thread = self._new_mesh(), os.getpid(), None
            if self._thread is not None:
                raise RuntimeError("this mesh has been started already")
            thread = self._thread = LoopThread("peercore-mesh", _not_running)
        try:
            contextvars.Context().run(thread.call, self._mesh.start)  # or all handlers would be in the caller's trace
        except BaseException:
            self.stop()
            raise
        atexit.register(self.stop)  # only now, so that it comes before the exit of what the start has loaded

    def stop(self) -> None:
        """Stop the mesh as `Mesh.stop` does, and end the thread. You can call this method at any time."""
        self._check_thread()
        with self._changing:
            if (thread := self._thread) is None or thread.is_inherited:
                return
            try:
                with suppress(NodeClosed):
                    thread.call(self._mesh.stop)
            finally:
                self._thread = None
                atexit.unregister(self.stop)
                thread.stop()

    def __enter__(self: _Self) -> _Self:
        self.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()

    @overload
    def run(self, function: Callable[[Mesh], Awaitable[_Result]]) -> _Result: ...

    @overload
    def run(self, function: Callable[[Mesh], _Plain]) -> _Plain: ...

    def run(self, function: Callable[[Mesh], Any]) -> Any:
        """Call ``function(the_mesh)`` on the mesh's thread, and return its result. The function may be async or plain.

        This reaches all of `Mesh` that has no method here.
        """
        if not callable(function):
            raise TypeError(f"run takes a function of the Mesh, not {function!r:.100}")
        return self._run(function, self._mesh)

    @property
    def name(self) -> str:
        """This member's name."""
        return self.run(lambda mesh: mesh.name)

    @property
    def members(self) -> Mapping[str, Member]:
        """The members as they are now, by name. Read the property again to see later changes."""
        return self.run(lambda mesh: MemberCopies(mesh.members))

    def call(
        self,
        target: str,
        method: str,
        params: Any = None,
        *,
        timeout: float | None = None,
        where: Callable[[Member], object] | None = None,
        prefer: str | None = None,
    ) -> Any:
        """Call an agent and return its result, as `Mesh.call` does."""
        return self._run(partial(self._mesh.call, target, method, params, timeout=timeout, where=where, prefer=prefer))

    def stream(
        self,
        target: str,
        method: str,
        params: Any = None,
        *,
        timeout: float | None = None,
        where: Callable[[Member], object] | None = None,
        prefer: str | None = None,
    ) -> SyncItems[Any]:
        """Return an iterator over the items of an agent that yields, as `Mesh.stream` does."""
        begin = partial(self._mesh.stream, target, method, params, timeout=timeout, where=where, prefer=prefer)
        return SyncItems(self._run, self._run(begin))

    def send(self, name: str, message_type: str, payload: Any = None) -> None:
        """Send a message to a member, as `Mesh.send` does."""
        self._run(self._mesh.send, name, message_type, payload)

    def invite(
        self, name: str | None = None, *, admin: bool = False, uses: int | None = 1, ttl: float = 86400, work: int = 0
    ) -> str:
        """Return a ticket with which another process joins the mesh, as `Mesh.invite` does."""
        return cast(str, self._run(partial(self._mesh.invite, name, admin=admin, uses=uses, ttl=ttl, work=work)))

    def space(self, name: str, *, members: Iterable[str] | None = None, keep: float | None = None) -> SyncSpace:
        """Open a space, as `Mesh.space` does."""
        return SyncSpace(self._run, self._run(partial(self._mesh.space, name, members=members, keep=keep)))

    def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        if (thread := self._thread) is None:
            raise _not_running()
        if thread.is_inherited:
            raise RuntimeError("this SyncMesh was started before a fork, and runs only in the parent: start it here")
        self._check_thread()
        return thread.call(function, *arguments)

    def _check_thread(self) -> None:
        if (thread := self._thread) is not None and thread.is_current and not thread.is_inherited:
            raise RuntimeError("a SyncMesh cannot wait on its own thread: await the Mesh that `run` gives you instead")

    def __repr__(self) -> str:
        return repr(self._mesh).replace("<Mesh", "<SyncMesh", 1)
