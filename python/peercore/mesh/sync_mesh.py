"""`SyncMesh`, a blocking interface to `Mesh` for programs that do not use asyncio, such as Django applications.

A `Mesh` may be used only from its event loop. `SyncMesh` runs that loop on a background thread, and each method passes
its call to that thread through `_run` and waits for the result. `sync_parts` does the same for tasks, topics and
spaces. In the other direction, `sync_functions` moves the application's blocking handlers off the loop.

Servers such as gunicorn may import the application and then fork, and a child does not inherit the thread. So
`SyncMesh` records its arguments and registrations, and builds a new `Mesh` from them in the child.

There are two locks. "start" lets concurrent callers of `start` share one attempt. "thread" guards replacing the thread
and the `Mesh`, and is held throughout a shutdown. Code that needs both takes "start" first.
"""

from __future__ import annotations

import atexit
import contextvars
import inspect
import os
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, Concatenate, Self, cast, overload

from peercore.base.blocking import name_of
from peercore.base.loop_thread import LoopThread
from peercore.base.options import check_text
from peercore.mesh.mail.dead_letters import DeadLetter
from peercore.mesh.mail.retries import DEFAULT_RETRY_DELAY_S, RetryPolicy
from peercore.mesh.member_list import Member
from peercore.mesh.mesh import Mesh
from peercore.mesh.sync_functions import SyncFunctions
from peercore.mesh.sync_parts import MemberCopies, SyncItems, SyncSpace, SyncTasks, SyncTopics
from peercore.node.connector import Allow
from peercore.node.errors import NodeClosed
from peercore.node.handlers import Handler

# The bound must exclude coroutines. Otherwise both overloads of `run` would match, and its result would have no type.


def _with_signature_of[**Arguments](
    source: Callable[Concatenate[Any, Arguments], None],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Any, Arguments], None]]:
    """Give a method another's signature, for type checkers and for `help`."""

    def decorate(method: Any) -> Any:
        method.__signature__ = inspect.signature(source)
        return method

    return decorate


def _not_running() -> NodeClosed:
    return NodeClosed("the mesh is not running: use `with SyncMesh(…)`, or call mesh.start()")


def _materialize(message_ids: object) -> object:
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

    @_with_signature_of(Mesh.__init__)
    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._new_mesh = partial(Mesh, *arguments, **options)
        self._mesh = self._new_mesh()
        self._pid = os.getpid()  # the process that created `_mesh`
        self._thread: LoopThread | None = None  # None while the mesh is stopped
        self._locks: dict[object, threading.RLock] = {}
        self._start_error: Exception | None = None  # why the last failed start failed
        # The functions that repeat each registration on the new mesh after a fork, by kind and name.
        self._registrations: dict[tuple[str, str], Callable[[Mesh], object]] = {}
        self._functions = SyncFunctions(lambda: self._thread is None or self._mesh._gate.is_closed)
        self.tasks = SyncTasks(self._run, lambda: self._mesh.tasks, self._serve, self._schedule)
        self.topics = SyncTopics(self._run, lambda: self._mesh.topics)

    def start(self) -> None:
        """Start the mesh as `Mesh.start` does, if it is not running. It runs until `stop` or the program's exit.

        Threads that call this at the same time share one attempt, and its error. A later call tries again. In a forked
        child, this starts a new `Mesh`, which has only what `register_agent`, `on`, ``tasks.serve`` and
        ``tasks.schedule`` were given.
        """
        self._check_thread()
        earlier_error = self._start_error
        # This check takes no lock. The caller may be a handler for which a shutdown waits while it holds one.
        if self._is_running():
            return

        with self._lock("start"):
            if self._is_running():
                return
            if self._start_error is not None and self._start_error is not earlier_error:
                raise self._start_error  # another thread's attempt failed while this one waited for the lock

            with self._lock("thread"):
                self._renew_after_fork()
                if self._thread is None:
                    self._thread = LoopThread("peercore-mesh", _not_running)
                thread = self._thread

            try:
                # An empty context keeps the handlers out of the caller's trace.
                contextvars.Context().run(thread.call, self._mesh.start)
            except BaseException as error:
                self._stop()
                self._start_error = error if isinstance(error, Exception) else None
                raise

            # Exit handlers run in reverse order. Registering this one last makes the mesh stop before the handlers
            # of the modules that the start has imported.
            atexit.register(self.stop)

    def stop(self) -> None:
        """Stop the mesh as `Mesh.stop` does, and end the thread. You can call this method at any time.

        When a synchronous agent or handler calls it, it only begins the shutdown and returns. The shutdown then waits
        for that function as for any other.
        """
        self._check_thread()
        if self._functions.is_caller:
            threading.Thread(target=self._stop, name="peercore-stop", daemon=True).start()
        else:
            self._stop()

    def _stop(self) -> None:
        """Stop the mesh and its thread, unless they are stopped already or belong to the parent process."""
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

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()

    @overload
    def run[Result](self, function: Callable[[Mesh], Awaitable[Result]]) -> Result: ...

    @overload
    def run[NotAwaitable: float | Collection[Any] | Callable[..., Any] | Member | None](
        self, function: Callable[[Mesh], NotAwaitable]
    ) -> NotAwaitable: ...

    def run(self, function: Callable[[Mesh], Any]) -> Any:
        """Call ``function(the_mesh)`` on the mesh's thread, and return its result.

        The function may be async or synchronous. Use it for the features of `Mesh` that have no method here.
        """
        if not callable(function):
            raise TypeError(f"run expects a function that takes the Mesh, not {function!r:.100}")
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
        roots: bool = False,
    ) -> None:
        """Offer an agent, as `Mesh.register_agent` does. The registration survives restarts and forks.

        A synchronous function or generator runs on a thread, where it may block and use this `SyncMesh`.
        """

        def register(mesh: Mesh, **options: Any) -> None:
            mesh.register_agent(name, self._functions.as_agent(name, agent), **options)

        if isinstance(agent, SyncSpace):  # a space belongs to the running mesh, so it is not recorded for forks
            self.run(lambda mesh: mesh.register_agent(name, agent._space, capabilities, allow=allow, roots=roots))
        else:
            self._register("agent", name, register, capabilities=capabilities, allow=allow, roots=roots)

    @overload
    def on[Function: Handler](
        self,
        message_type: str,
        handler: None = None,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Callable[[Function], Function]: ...

    @overload
    def on[Function: Handler](
        self,
        message_type: str,
        handler: Function,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Function: ...

    def on(
        self,
        message_type: str,
        handler: Handler | None = None,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Any:
        """Set the handler for messages of one type, as `Mesh.on` does. It survives restarts and forks.

        A synchronous handler runs on a thread, where it may block and use this `SyncMesh`.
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

    def retrying(self) -> list[DeadLetter]:
        """Return the messages that are being retried, as `Mesh.retrying` does."""
        return cast(list[DeadLetter], self._run(self._mesh.retrying))

    def replay(self, message_ids: Iterable[str] | None = None) -> int:
        """Pass dead letters to their handlers again and return their number, as `Mesh.replay` does."""
        return cast(int, self._run(self._mesh.replay, _materialize(message_ids)))

    def discard(self, message_ids: Iterable[str]) -> int:
        """Delete dead letters or retrying messages and return their number, as `Mesh.discard` does."""
        return cast(int, self._run(self._mesh.discard, _materialize(message_ids)))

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

    def send(self, name: str, message_type: str, payload: Any = None, *, wait: bool = True) -> None:
        """Send a message to a member, as `Mesh.send` does."""
        # By default the option is left out, since a replacement of `Mesh.send` need not accept it.
        send = self._mesh.send if wait is True else partial(self._mesh.send, wait=wait)
        self._run(send, name, message_type, payload)

    def invite(
        self,
        name: str | None = None,
        *,
        admin: bool = False,
        uses: int | None = 1,
        ttl: float | timedelta = 86400,
        work: int = 0,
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
        """Call ``register(the_mesh, **options)`` now, even if the mesh is stopped, and record it for forks."""
        # An iterator would be exhausted when the registration is repeated.
        for key, value in options.items():
            if isinstance(value, Iterator):
                options[key] = list(value)

        def apply() -> None:
            register(self._mesh, **options)
            self._registrations[kind, name] = partial(register, **options)

        if self._pid == os.getpid():
            with suppress(NodeClosed):
                self._run(apply)  # without a lock, for the same reason as in `start`
                return

        # The mesh is stopped, or this is a forked child. Another thread may start it before this one gets the lock.
        with self._lock("thread"):
            self._renew_after_fork()
            if self._thread is None:
                apply()
            else:
                self._run(apply)

    def _renew_after_fork(self) -> None:
        """In a forked child, replace the parent's `Mesh` with a new one. The caller holds the "thread" lock."""
        if self._pid == os.getpid():
            return

        mesh = self._new_mesh()
        for (kind, name), register in self._registrations.items():
            was_unregistered = kind == "agent" and name not in self._mesh.list_agents()
            if not was_unregistered:
                register(mesh)

        pid = os.getpid()
        self._mesh = mesh
        self._thread = None
        self._pid = pid

    def _is_running(self) -> bool:
        """Return whether the mesh has finished starting in this process, and still runs application code."""
        if (thread := self._thread) is None or thread.is_inherited:
            return False
        return self._mesh.running and not (self._mesh._gate.is_starting or self._mesh._gate.is_closed)

    def _lock(self, name: str) -> threading.RLock:
        """Return the lock with this name. It is reentrant, because a signal handler may need it again.

        The key includes the process id, because a lock may have been held during a fork. It includes `threading.Lock`,
        which gevent's monkey patching replaces, so that a patched process gets new locks too.
        """
        return self._locks.setdefault((name, os.getpid(), threading.Lock), threading.RLock())

    def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function on the mesh's thread, await its result there if necessary, and return it."""
        if (thread := self._thread) is None:
            raise _not_running()
        if thread.is_inherited:
            raise RuntimeError("this SyncMesh was started before a fork, and runs only in the parent: start it here")
        self._check_thread()
        return thread.call(function, *arguments)

    def _check_thread(self) -> None:
        """Reject a call from the mesh's own thread, which would deadlock."""
        if (thread := self._thread) is not None and thread.is_current and not thread.is_inherited:
            raise RuntimeError("a SyncMesh cannot wait on its own thread: await the Mesh that `run` gives you instead")

    def __repr__(self) -> str:
        return repr(self._mesh).replace("<Mesh", "<SyncMesh", 1)
