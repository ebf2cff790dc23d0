"""Receives calls and sessions, and runs them on this node's agents.

Callers are untrusted, and a link may retransmit a request after it reconnects. A caller therefore begins with a
hello, which authorizes it and returns a token. Each call carries that token and a unique number, so that stale and
duplicate calls are rejected. A call then waits for a slot (slots.py), is authorized again, and runs.

`Client` is the remote counterpart, and `Host` supplies the agents. In this file, `link` is the peer id of the
connected node. It differs from `Caller.peer_id` if that node calls on behalf of another key (see access.py).
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import current_caller, is_same_user, logger, permits, principal_of
from peercore.agents.agent import Agent
from peercore.agents.items import END, READ, Reader, Writer
from peercore.agents.recursion import NestedCall
from peercore.agents.rpc import Interrupted, Refused
from peercore.agents.session import Session
from peercore.agents.slots import LONG_WAIT_S, MAX_CALLS, MAX_SESSIONS, Quota, read_depth, served, served_depth
from peercore.agents.stream import CANCEL, CLOSE, LEAVE, MESSAGE, FrameSender, Stream, StreamClosed
from peercore.agents.traces import rpc_span, with_context
from peercore.base import randomness, tracing
from peercore.base.log_throttle import LogThrottle
from peercore.base.loop_thread import user_errors
from peercore.node.errors import NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.ordered import OrderedStream
from peercore.node.protocol import Protocol, Timer

_REMEMBERED_CALLS = 4096
_MAX_NAME_CHARS = 4096  # for a call's agent name and method together
_CLOSE_GRACE_S = 0.5
"""How long an agent may read the last messages of a closed session before its task is cancelled."""
_COUNTERS = ("calls_succeeded", "calls_failed", "calls_refused", "calls_cancelled", "callers_denied")
_STALE = [rpc.STALE, b"null"]


@dataclass(eq=False, slots=True)
class Caller:
    """The server's state for one calling process.

    The token is valid only while this object exists, so a call that is retransmitted to a restarted node does not
    run.
    """

    peer_id: str
    quota: Quota
    """Limits the caller's sessions, and its calls at depth 0."""
    nonce: bytes = b""
    sender: FrameSender | None = None
    token: str = field(default_factory=lambda: randomness.token(8).hex())
    calls: dict[int, asyncio.Task[Any]] = field(default_factory=dict)
    streams: dict[int, Stream] = field(default_factory=dict)  # the open sessions, by number
    writers: dict[int, Writer] = field(default_factory=dict)  # for the running calls to generators, by number
    # Recent call numbers are kept in two generations, which bounds the memory.
    seen: set[int] = field(default_factory=set)
    seen_before: set[int] = field(default_factory=set)
    encode: Callable[[Any], bytes] = field(default_factory=lambda: rpc.BodyEncoder().encode)
    """Encodes this caller's results, with their long strings outside the JSON."""
    deadline: Timer | None = None
    """The timer that drops this caller. It is set only while the link is down."""

    def is_new(self, number: int) -> bool:
        """Return whether a call number was neither used nor cancelled recently, and mark it as used."""
        if number in self.seen or number in self.seen_before or number in self.calls or number in self.streams:
            return False
        if len(self.seen) == _REMEMBERED_CALLS:
            self.seen_before = self.seen
            self.seen = set()
        self.seen.add(number)
        return True


class Server(Protocol):
    """Runs the calls and sessions of a node's agents.

    A *callback* is a call or session that another node's agent can send only to this node. Code that is finishing
    during a shutdown may be waiting for that agent, so callbacks are accepted for as long as the gate says.

    Parameters
    ----------
    allow
        Who may call; None for those who prove to be this user on this host, unless the node has a network key.
    give_up_after
        Seconds without a link after which a caller's work is cancelled.
    name_of
        Returns what errors call the node with a peer id.
    """

    frames: OrderedStream
    """Carries frames to the callers."""

    def __init__(
        self, node: Node, allow: Callable[[str], bool] | None, give_up_after: float, name_of: Callable[[str], str]
    ) -> None:
        super().__init__(node)
        self.agents: dict[str, Agent] = {}
        self.gate = node._gate
        self.max_calls = MAX_CALLS
        self.is_open = False  # whether `Host` is running the agents
        self.was_open = False  # distinguishes a node that is stopping from one that has not started them yet
        self.is_draining = False
        """Whether new calls are refused, apart from callbacks and this node's own, which its running work may need."""
        self.refusal: str | None = None
        """If set, every call is refused for this reason."""
        self.counts = dict.fromkeys(_COUNTERS, 0)
        self.on_success: Callable[[str], object] | None = None  # gets the peer id of the caller
        self._allow = allow
        self._give_up_after = give_up_after
        self._name_of = name_of
        self._callers: dict[str, Caller] = {}
        self._quotas: weakref.WeakValueDictionary[tuple[str, bool, int], Quota] = weakref.WeakValueDictionary()
        self._throttle = LogThrottle(3, 60.0)
        self._sessions: dict[Session, tuple[Caller, bool]] = {}  # with whether each is a callback
        self._own = Caller(node.peer_id, Quota(1 << 30))  # this node as a caller, with practically no limits
        self._own.quota.free_sessions = self._own.quota.free_listens = 1 << 30
        self.claim(rpc.HELLO, self._on_hello)
        self.claim(rpc.CALL, self._on_call)
        self.claim(rpc.STREAM, partial(self._on_call, is_stream=True))
        self.claim(rpc.OPEN, self._on_open)

    @property
    def name(self) -> str:
        """What errors call this node."""
        return self._name_of(self.node.peer_id)

    # -- this node's own calls

    async def call(
        self, name: str, method: str, body: bytes, trace: str | None = None, reader: Reader | None = None
    ) -> Any:
        """Return the result of a local agent. With a `reader`, the call is a stream. Raises RpcError."""
        own = self._own
        writer = None
        if reader is not None:
            writer = Writer(reader.on_frame)
            reader.connect(writer.on_frame)

        work = self._run_call(own, None, name, method, body, None, trace, writer, 0, False)
        loop = asyncio.get_running_loop()
        task = loop.create_task(work)
        # The same as `asyncio.wait([task])`, whose overhead is a noticeable part of a local call.
        ended: asyncio.Future[None] = loop.create_future()
        task.add_done_callback(lambda _: None if ended.cancelled() else ended.set_result(None))
        try:
            await ended
        finally:
            if task not in self.gate.stoppers:  # a call that is itself stopping the node must finish
                task.cancel()
        if task.cancelled():
            why = f": {self.refusal}" if self.refusal else ""
            raise Interrupted(f"the call to the agent {name!r} was cancelled{why}")
        return rpc.unpack(task.result(), self.node.peer_id)

    async def open(self, name: str) -> Stream:
        """Return a session with a local agent. Raises Refused."""
        await self.gate.until_started()
        near, far = Stream.pair()
        self._start_session(self._own, id(far), name, far, served_depth())
        return near

    # -- callers

    def _on_hello(self, message: Message) -> list[Any]:
        """Authorize a caller, and return its token. A new nonce ends the caller's earlier calls and sessions."""
        match message.payload:
            case [rpc.VERSION, bytes(nonce), delegation, *_] if len(nonce) == 8:
                pass
            case _:
                text = f"the node {self.name} speaks version {rpc.VERSION} of the agents' protocol"
                return rpc.pack_error(Refused(rpc.INVALID_REQUEST, text))

        link = message.sender
        caller = self._callers.get(link)
        if caller is None or caller.nonce != nonce:
            self.drop(link)
            peer_id = principal_of(link, delegation)
            needs_proof = self._allow is None and self.node.network_key is None
            is_allowed = is_same_user(link, nonce) if needs_proof else permits(self._allow, peer_id)
            if not is_allowed:
                self.counts["callers_denied"] += 1
                return rpc.pack_error(self._denied_error(peer_id, f"the node {self.name}"))
            quota = self._quota_of(peer_id, False, 0)
            caller = self._callers[link] = Caller(peer_id, quota, nonce, FrameSender(self.frames, link))
        return [rpc.RESULT, rpc.encode(caller.token)]

    def _quota_of(self, peer_id: str, is_stream: bool, depth: int) -> Quota:
        """Return a peer's quota at a depth. Streams have their own, since a reader may keep one open indefinitely."""
        key = (peer_id, is_stream, depth)
        if (quota := self._quotas.get(key)) is None:
            warn = partial(self._warn_of_wait, peer_id, "stream" if is_stream else "call")
            quota = self._quotas[key] = Quota(self.max_calls, depth, warn)
        return quota

    def _warn_of_wait(self, peer_id: str, kind: str) -> None:
        if self._throttle.admit() is not None:
            text = "A %s from %s has waited for %g s, because that caller has max_calls=%d of them running here"
            logger.warning(text, kind, self._name_of(peer_id), LONG_WAIT_S, self.max_calls)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Keep a caller's work across a short loss of its link, but not across its restart."""
        if caller := self._callers.get(peer_id):
            if caller.deadline:
                caller.deadline.cancel()
            if up:
                caller.deadline = None
                self.spawn(self._drop_if_restarted(peer_id, caller))
            elif permits(self._allow, caller.peer_id):
                caller.deadline = self.call_later(self._give_up_after, partial(self.drop, peer_id))
            else:
                self.drop(peer_id)

    async def _drop_if_restarted(self, link: str, caller: Caller) -> None:
        """Ask a reconnected node whether it still has the caller's nonce, and end the caller's work if not."""
        try:
            is_same_caller = await self.node.request(link, rpc.CHECK, caller.nonce, timeout=None)
        except NodeError:
            is_same_caller = False
        if not is_same_caller and self._callers.get(link) is caller:
            self.drop(link)

    def drop(self, link: str) -> None:
        """End the calls and sessions of the caller with this node id."""
        if caller := self._callers.pop(link, None):
            if caller.deadline:
                caller.deadline.cancel()
            self._end_work(caller, f"the node {self.name} has ended the session", tell=link in self.node.links)

    def drop_all(self, reason: str) -> None:
        """End all calls and sessions, also this node's own."""
        for link in list(self._callers):
            self.drop(link)
        self._end_work(self._own, reason, tell=True)

    def _end_work(self, caller: Caller, reason: str, tell: bool) -> None:
        for task in list(caller.calls.values()):
            if task not in self.gate.stoppers:
                task.cancel()
        for stream in list(caller.streams.values()):
            stream.close(reason, tell=tell)

    def refuse_waiting_calls(self) -> None:
        """Let the calls that wait for a slot move to another provider, since a shutdown will not run them."""
        for quota in list(self._quotas.values()):
            quota.dismiss_waiters(keep_callbacks=self.is_open and self.gate.accepts_callbacks)

    def close_idle_sessions(self) -> None:
        """Close idle sessions at shutdown, so that remote clients keep their next request for another provider."""
        for session, (caller, is_callback) in list(self._sessions.items()):
            may_be_needed = caller is self._own or (is_callback and self.gate.accepts_callbacks)
            if not may_be_needed and not session.running_calls():
                session.close(f"the node {self.name} was stopped")

    def running_calls(self) -> list[object]:
        """Return a key for each running call and each request of a session, apart from those that stop the mesh."""
        held_up = self.gate.held_up  # the calls and sessions that are waiting for the shutdown itself
        calls: list[object] = []
        for agent in self.agents.values():
            calls += agent.work.difference(self.gate.stoppers, held_up)
        for session in self._sessions:
            request_ids = session.running_calls()
            if len(request_ids) > held_up[session]:
                calls += [(session, request_id) for request_id in request_ids]
        return calls

    def on_start(self) -> None:
        """Reset the state of the last run. `Host` opens the server, which may happen later."""
        self.was_open = False

    def on_stop(self) -> None:
        """Forget all callers."""
        for link in list(self._callers):
            self.drop(link)

    def _authorize(self, caller: Caller, name: str, is_callback: bool, is_request: bool = True) -> Agent:
        """Return the agent if the caller may use it now. Raises Refused.

        `is_request` is False for a session's notifications and responses, which are still accepted while draining.
        """
        if self.refusal:
            raise Refused(rpc.INVALID_REQUEST, f"the node {self.name} is not accepting calls: {self.refusal}")
        agent = self.agents.get(name)
        if caller is not self._own:
            if not permits(self._allow, caller.peer_id):
                raise self._denied_error(caller.peer_id, f"the node {self.name}")
            if agent and agent.allow and not permits(agent.allow, caller.peer_id):
                raise self._denied_error(caller.peer_id, f"the agent {name!r}")
            if self.is_draining and is_request and not (is_callback and self.gate.accepts_callbacks):
                raise self._stopping_error()
        if not self.is_open or self.gate.is_closed:
            refusal = rpc.Stopping if self.was_open else Refused
            raise refusal(rpc.INTERNAL_ERROR, f"the node {self.name} is not running")
        if agent is None:
            raise Refused(rpc.METHOD_NOT_FOUND, f"the node {self.name} has no agent {name!r:.300}")
        return agent

    def _stopping_error(self) -> Refused:
        return rpc.Stopping(rpc.INTERNAL_ERROR, f"the node {self.name} is stopping")

    def _denied_error(self, peer_id: str, what: str) -> Refused:
        name = self._name_of(peer_id)
        return Refused(rpc.INVALID_REQUEST, f"the peer {name} is not allowed to call {what}: add it to allow= there")

    # -- calls

    def _on_call(self, message: Message, is_stream: bool = False) -> Any:
        """Validate an untrusted call. Return the coroutine that runs it, or `_STALE` if it must not run."""
        if type(payload := message.payload) is not list or len(payload) < 5:
            return _STALE
        if len(payload) == 6:  # the fast path: a call without a trace context or a depth
            token, number, name, method, body, _ = payload
            trace = None
            depth = 0
            is_callback = False
        else:
            padded = [*payload, None, None, None, None]
            token, number, name, method, body, _, trace, stated, by_capability = padded[:9]
            depth = read_depth(stated)
            is_callback = depth > 0 and by_capability is not True

        if type(name) is type(method) is str and type(body) is bytes:
            caller = self._callers.get(message.sender)
            if caller is not None and caller.token == token and type(number) is int and caller.is_new(number):
                writer = self._writer_to(message.sender, number) if is_stream else None
                return self._run_call(caller, number, name, method, body, message, trace, writer, depth, is_callback)
        return _STALE

    def _writer_to(self, link: str, number: int) -> Writer:
        """Return the writer for a remote stream. Large frames are sent as separate low-priority requests."""
        return Writer(
            lambda *frame: self.frames.post(link, [number, *frame], key=number),
            lambda *frame: self.node.request(link, rpc.ITEM, [number, *frame], timeout=None, priority="low"),
            partial(self.frames.drain, link),
        )

    async def _run_call(
        self,
        caller: Caller,
        number: int | None,
        name: str,
        method: str,
        body: bytes,
        request: Message | None,
        trace: object,
        writer: Writer | None,
        depth: int,
        is_callback: bool,
    ) -> list[Any]:
        """Run one call within its caller's quota, and return the ``[status, body]`` response.

        `number` and `request` are None for a local call, and `writer` is set for a stream. Every call takes this
        path, so its steps are inlined.
        """
        task = asyncio.current_task()
        quota = caller.quota
        assert task is not None
        key = id(task) if number is None else number
        caller.calls[key] = task
        outcome = "calls_cancelled"
        if writer is not None:
            caller.writers[key] = writer
        if (depth or writer is not None) and request is not None:
            quota = self._quota_of(caller.peer_id, writer is not None, depth)
            served.set((depth, weakref.ref(task)))

        try:
            if (size := len(name) + len(method)) > _MAX_NAME_CHARS:
                raise Refused(
                    rpc.INVALID_REQUEST, f"agent and method have {size} characters; the limit is {_MAX_NAME_CHARS}"
                )
            is_nested_local_call = request is None and current_caller.get() is not None
            if is_nested_local_call and NestedCall().enter(task):
                await asyncio.sleep(0)

            if quota.free_calls:
                quota.free_calls -= 1
            elif not await quota.wait_for_call(len(body), is_callback):
                raise self._stopping_error()
            try:
                if request is not None and self.node._handlers.blocked_responses:  # mostly no response waits for room
                    await self.wait_for_earlier_responses(request)
                if self.gate.is_starting:
                    await self.gate.until_started()
                # This check follows the waits, during which permissions and agents may have changed.
                agent = self._authorize(caller, name, is_callback)
                if writer is None and agent.must_yield:
                    raise Refused(rpc.INVALID_REQUEST, agent.why_not_called())
                if writer is not None and not agent.may_yield:
                    raise Refused(rpc.INVALID_REQUEST, f"the agent {name!r} is not a generator function: use `call`")
                try:
                    params = rpc.decode_body(body)
                except ValueError as error:
                    raise Refused(rpc.PARSE_ERROR, f"the params cannot be read: {error}") from None

                current_caller.set(caller.peer_id)
                agent.work.add(task)
                try:
                    if writer is None and trace is None and tracing.provider() is None:
                        result = agent.encode(await agent.call(method, params), caller.encode)
                    else:
                        with rpc_span("SERVER", name, method, trace) as context:
                            if agent.kind == "mcp":  # without a tracer provider, the caller's context is forwarded
                                params = with_context(params, context or trace)
                            work = agent.stream(method, params, writer) if writer else agent.call(method, params)
                            result = agent.encode(await work, caller.encode)
                    outcome = "calls_succeeded"
                    if self.on_success:
                        self.on_success(caller.peer_id)
                    return [rpc.RESULT, result]
                except user_errors() as error:
                    outcome = "calls_failed"
                    return rpc.pack_error(agent.as_rpc_error(error, method))
                except asyncio.CancelledError:
                    if self.is_open and self.agents.get(name) is agent:
                        raise
                    return rpc.pack_error(Interrupted(self.why_withdrawn(name)))
                finally:
                    agent.work.discard(task)
            finally:
                quota.end_call()
        except Refused as error:
            outcome = "calls_refused"
            return rpc.pack_error(error)
        finally:
            self.counts[outcome] += 1
            del caller.calls[key]
            if writer is not None:
                del caller.writers[key]

    def why_withdrawn(self, name: str) -> str:
        """Return the error message for the callers of an agent that has been withdrawn."""
        what = f"has withdrawn the agent {name!r}" if self.is_open else "was stopped"
        return f"the node {self.name} {what}"

    # -- sessions

    async def _on_open(self, message: Message) -> list[Any]:
        await self.gate.until_started()
        caller = self._callers.get(message.sender)
        match message.payload:
            case [token, number, str(name), *more] if (
                caller and caller.token == token and type(number) is int and caller.is_new(number)
            ):
                depth = read_depth(more[0] if more else 0)
                try:
                    self._start_session(caller, number, name, Stream(number, caller.sender), depth)
                except Refused as error:
                    return rpc.pack_error(error)
                return [rpc.RESULT, b"null"]
        return _STALE

    def _start_session(self, caller: Caller, number: int, name: str, stream: Stream, depth: int) -> None:
        """Serve a session in a new task, and release its resources when that task ends. Raises Refused."""
        is_callback = depth > 0
        agent = self._authorize(caller, name, is_callback)
        is_nested = caller is self._own and current_caller.get() is not None
        nested_call = NestedCall() if is_nested else None
        if not caller.quota.free_sessions:
            raise Refused(rpc.INTERNAL_ERROR, f"the caller has {MAX_SESSIONS} sessions on this node: close one")
        quota = caller.quota if caller is self._own else self._quota_of(caller.peer_id, False, depth)
        check = partial(self._authorize, caller, name, is_callback)
        session = Session(stream, quota, check, lambda: caller.deadline is not None, self.counts)

        async def serve() -> None:
            current_caller.set(caller.peer_id)
            own_task: Any = asyncio.current_task()
            served.set((depth, weakref.ref(own_task)))
            try:
                if nested_call and nested_call.enter(own_task):
                    await asyncio.sleep(0)
                await agent.serve(session)
            except StreamClosed:
                pass
            except Refused as refusal:
                stream.close(refusal.message)
            except Exception as error:
                logger.exception("A session of the agent %r failed", name)
                stream.close(f"the agent {name!r} failed: {error}")

        def on_done(_: object) -> None:
            stream.on_close = lambda: None
            stream.close(f"the agent {name!r} has ended the session")
            session.end()
            del self._sessions[session]
            del agent.sessions[task]
            caller.quota.free_sessions += 1
            del caller.streams[number]

        task = self.spawn(serve())
        task.add_done_callback(on_done)
        stream.on_close = partial(task.get_loop().call_later, _CLOSE_GRACE_S, task.cancel)
        agent.sessions[task] = stream
        self._sessions[session] = caller, is_callback
        caller.quota.free_sessions -= 1
        caller.streams[number] = stream

    def has_session(self, link: str) -> bool:
        """Return whether a node has a session with an agent of this one."""
        return link in self._callers and bool(self._callers[link].streams)

    def on_frame(self, link: str, frame: object) -> None:
        """Handle an untrusted frame from a caller, which belongs to a session, a stream or a call."""
        caller = self._callers.get(link)
        match frame:
            case [int(number), int(sequence), int(kind), value, *_]:
                if caller and (stream := caller.streams.get(number)):
                    stream.on_frame(sequence, kind, value)
                elif caller and kind == CLOSE:  # the request for this session may still wait for the start
                    caller.is_new(number)  # marks the number as used, so that the session will not open
                elif caller and kind in (READ, END) and (writer := caller.writers.get(number)):
                    writer.on_frame(sequence, kind, value)
                elif kind == MESSAGE and not self.frames.is_congested(link):
                    FrameSender(self.frames, link).post([number, 0, CLOSE, "the session has ended"])
                elif caller and kind == LEAVE and value == caller.nonce:
                    self.drop(link)
                # A cancellation may overtake a large call, which then is no longer new.
                elif caller and kind == CANCEL and not caller.is_new(number):
                    task = caller.calls.get(number)
                    if task and task not in self.gate.stoppers:
                        task.cancel()
