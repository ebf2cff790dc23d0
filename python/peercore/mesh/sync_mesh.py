"""peercore.SyncMesh: a member of a mesh for code that does not await."""

from __future__ import annotations

import atexit
import contextvars
import inspect
import os
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Concatenate, ParamSpec, TypeVar, cast, overload

from peercore.base.blocking import name_of
from peercore.base.loop_thread import LoopThread
from peercore.base.options import check_text
from peercore.mesh.mail.dead_letters import DeadLetter
from peercore.mesh.mail.retries import DEFAULT_RETRY_DELAY_S, RetryPolicy
from peercore.mesh.member_list import Member
from peercore.mesh.mesh import Mesh
from peercore.mesh.sync_functions import PlainFunctions
from peercore.mesh.sync_parts import MemberCopies, SyncItems, SyncSpace, SyncTasks, SyncTopics
from peercore.node.connector import Allow
from peercore.node.errors import NodeClosed
from peercore.node.handlers import Handler

_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")
# With a bound that a coroutine meets too, both overloads of `run` would match, and its result would have no type.
_Plain = TypeVar("_Plain", bound="float | Collection[Any] | Callable[..., Any] | Member | None")
_Handler = TypeVar("_Handler", bound=Handler)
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


def _evaluated(message_ids: object) -> object:
    """Read a lazy iterable on the caller's thread. It may block, as a Django query does."""
    if isinstance(message_ids, Iterable) and not isinstance(message_ids, str):
        return list(message_ids)
    return message_ids


class SyncMesh:
    """Runs a `Mesh` on a thread of its own, for programs that do not use asyncio. It takes the arguments of `Mesh`.

    Use it with ``with``, or call `start` and `stop`. Any thread may use it, except the mesh's own, on which hooks
    and async code run. Its methods wait for those of `Mesh` with the same name, and raise the same errors. Ctrl-C
    ends such a wait and cancels its work. docs/advanced/sync_mesh.md shows how to use it.

    Attributes
    ----------
    tasks
        The `SyncTasks` object, which submits and serves tasks.
    topics
        The `SyncTopics` object, which publishes.

    Examples
    --------
    .. code-block:: python

        from peercore import SyncMesh

        with SyncMesh("state/alice", create=True, listen=None) as mesh:
            mesh.register_agent("calculator", lambda method, params: sum(params))
            print(mesh.call("calculator", "add", [1, 2]))  # 3
    """

    tasks: SyncTasks
    topics: SyncTopics

    @_with_arguments_of(Mesh.__init__)
    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._new_mesh = partial(Mesh, *arguments, **options)
        self._mesh = self._new_mesh()
        self._pid = os.getpid()
        self._thread: LoopThread | None = None
        self._locks: dict[object, threading.RLock] = {}
        self._start_error: Exception | None = None
        self._registrations: dict[tuple[str, str], Callable[[Mesh], object]] = {}  # by kind and name
        self._functions = PlainFunctions(lambda: self._thread is None or self._mesh._gate.is_closed)
        self.tasks = SyncTasks(self._run, lambda: self._mesh.tasks, self._serve, self._schedule)
        self.topics = SyncTopics(self._run, lambda: self._mesh.topics)

    def start(self) -> None:
        """Start the mesh as `Mesh.start` does, unless it runs. It then runs until `stop`, or until the program exits.

        Threads that call this at the same time share one attempt, and its error. A later call tries anew. In the child
        of a fork this starts a new `Mesh`, which has only what `register_agent`, `on`, ``tasks.serve`` and
        ``tasks.schedule`` were given.
        """
        self._check_thread()
        earlier_error = self._start_error
        if self._is_running():  # without a lock, since a stop may be waiting for the caller
            return
        with self._lock("start"):
            if self._is_running():
                return
            if self._start_error is not None and self._start_error is not earlier_error:
                raise self._start_error
            with self._lock("thread"):
                self._renew_after_fork()
                thread = self._thread = self._thread or LoopThread("peercore-mesh", _not_running)
            try:
                contextvars.Context().run(thread.call, self._mesh.start)  # or handlers would be in the caller's trace
            except BaseException as error:
                self._stop()
                self._start_error = error if isinstance(error, Exception) else None
                raise
            atexit.register(self.stop)  # only now, so that it comes before the exit of what the start has loaded

    def stop(self) -> None:
        """Stop the mesh as `Mesh.stop` does, and end the thread. You can call this method at any time.

        In a plain agent or handler it only begins the stop, which then waits for that function as for any other.
        """
        self._check_thread()
        if self._functions.is_current:
            threading.Thread(target=self._stop, name="peercore-stop", daemon=True).start()
        else:
            self._stop()

    def _stop(self) -> None:
        with self._lock("thread"):
            if (thread := self._thread) is None or thread.is_inherited:
                return
            try:
                with suppress(NodeClosed):
                    thread.call(self._mesh.stop)
            finally:
                self._thread = None
                atexit.unregister(self.stop)
                thread.stop()
                self._functions.end_idle_threads()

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

    def register_agent(
        self,
        name: str,
        agent: Any,
        capabilities: Iterable[str] | None = None,
        *,
        allow: Allow = None,
        roots: bool | None = None,
    ) -> None:
        """Offer an agent, as `Mesh.register_agent` does. It holds for each start, also in a fork.

        A plain function or generator runs on a thread, where it may block and use this `SyncMesh`.
        """

        def register(mesh: Mesh, **options: Any) -> None:
            mesh.register_agent(name, self._functions.as_agent(name, agent), **options)

        if isinstance(agent, SyncSpace):  # it belongs to the running mesh, so a fork cannot have it
            self.run(lambda mesh: mesh.register_agent(name, agent._space, capabilities, allow=allow, roots=roots))
        else:
            self._register("agent", name, register, capabilities=capabilities, allow=allow, roots=roots)

    @overload
    def on(
        self,
        message_type: str,
        handler: None = None,
        *,
        retries: int | None = None,
        retry_delay: float = DEFAULT_RETRY_DELAY_S,
    ) -> Callable[[_Handler], _Handler]: ...

    @overload
    def on(
        self,
        message_type: str,
        handler: _Handler,
        *,
        retries: int | None = None,
        retry_delay: float = DEFAULT_RETRY_DELAY_S,
    ) -> _Handler: ...

    def on(
        self,
        message_type: str,
        handler: Handler | None = None,
        *,
        retries: int | None = None,
        retry_delay: float = DEFAULT_RETRY_DELAY_S,
    ) -> Any:
        """Set the handler for messages of one type, as `Mesh.on` does. It holds for each start, also in a fork.

        A plain handler runs on a thread, where it may block and use this `SyncMesh`.
        """
        check_text(message_type=message_type)
        RetryPolicy.checked(retries, retry_delay)
        options: dict[str, Any] = {}  # empty by default, since an override of `on` need not accept them
        if retries is not None or retry_delay != DEFAULT_RETRY_DELAY_S:
            options = {"retries": retries, "retry_delay": retry_delay}
        if handler is None:
            return partial(self.on, message_type, **options)

        def register(mesh: Mesh) -> None:
            mesh.on(message_type, self._functions.as_handler(handler), **options)

        self._register("handler", message_type, register)
        return handler

    def dead_letters(self) -> list[DeadLetter]:
        """Return the messages whose handlers have finally failed, as `Mesh.dead_letters` does."""
        return cast(list[DeadLetter], self._run(self._mesh.dead_letters))

    def replay(self, message_ids: Iterable[str] | None = None) -> int:
        """Pass dead letters to their handlers again and return their number, as `Mesh.replay` does."""
        return cast(int, self._run(self._mesh.replay, _evaluated(message_ids)))

    def discard(self, message_ids: Iterable[str]) -> int:
        """Delete dead letters and return their number, as `Mesh.discard` does."""
        return cast(int, self._run(self._mesh.discard, _evaluated(message_ids)))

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

    def _serve(self, cls: Any, **options: Any) -> None:
        self._register("task", name_of(cls), lambda mesh, **given: mesh.tasks.serve(cls, **given), **options)

    def _schedule(self, task: Any, **options: Any) -> None:
        self._register("schedule", options["id"], lambda mesh, **given: mesh.tasks.schedule(task, **given), **options)

    def _register(self, kind: str, name: str, register: Callable[..., object], **options: Any) -> None:
        """Call ``register(the_mesh, **options)`` whether or not that runs, and again for the new mesh of a fork."""
        options = {key: list(each) if isinstance(each, Iterator) else each for key, each in options.items()}

        def apply() -> None:
            register(self._mesh, **options)
            self._registrations[kind, name] = partial(register, **options)

        if self._pid == os.getpid():
            with suppress(NodeClosed):
                self._run(apply)  # without a lock, as in `start`
                return
        with self._lock("thread"):
            self._renew_after_fork()
            if self._thread is None:
                apply()
            else:
                self._run(apply)

    def _renew_after_fork(self) -> None:
        if self._pid != os.getpid():
            mesh = self._new_mesh()
            for (kind, name), register in self._registrations.items():
                if kind != "agent" or name in self._mesh.list_agents():
                    register(mesh)
            self._mesh, self._thread, self._pid = mesh, None, os.getpid()

    def _is_running(self) -> bool:
        if (thread := self._thread) is None or thread.is_inherited:
            return False
        return self._mesh.running and not (self._mesh._gate.is_starting or self._mesh._gate.is_closed)

    def _lock(self, name: str) -> threading.RLock:
        """Return a lock that is new after a fork, and after gevent's patches. A signal handler may enter it again."""
        return self._locks.setdefault((name, os.getpid(), threading.Lock), threading.RLock())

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
