"""The transport between submitters and workers, and the encodings that both sides share.

The two sides exchange *items*, which are lists that begin with a name such as "run" or "report". A `Session` batches
items into *frames*, and the member's one `Wire` sends those over an ordered stream.

Frames can be lost when a link breaks, and are never retransmitted. Instead, they are numbered within a session, which a
random *token* identifies. After a gap, the submitter opens a new session, in which the worker lists its attempts.

Received data is untrusted. Readers raise ValueError if it is malformed, and skip what a later release has appended.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from peercore import cbor
from peercore.base.logs import format_exception
from peercore.members import Members
from peercore.mesh.member_list import MemberList, logger
from peercore.mesh.tasks.room import Demand, read_needs
from peercore.node.errors import NodeError
from peercore.node.node import Node
from peercore.node.ordered import OrderedStream
from peercore.node.protocol import Protocol
from peercore.outbox.error_text import error_text

SECTION = MESSAGE_TYPE = "peercore.tasks.1"
"""Names both the section of the membership record in which a worker announces itself, and the stream of frames."""
SUBMITTER_SECTION = "jobs"
"""The section that makes the dashboard ask a member for its jobs.

It is True for a submitter. A member that only has stored jobs puts the id of a shared store there, or else False.
"""
TO_WORKER = 0
TO_SUBMITTER = 1
RESET = -1
"""In place of a frame's number: the worker does not have this session."""
MAX_FIELDS_BYTES = 1 << 20
MAX_RESULT_BYTES = 16 << 20
MAX_INPUTS_BYTES = 56 << 20
_MAX_FRAME_BYTES = 60 << 20
_BATCH_BYTES = 60_000
_ITEM_BYTES = 100  # an estimate of an item's size without its payload
_MAX_ERROR_CHARACTERS = 16_000
_MAX_TRACEBACK_PART_CHARACTERS = 2000
_RUN_FIELD_TYPES = (str, dict, bool, bytes, list)

Key = tuple[str, int, int]
"""Names an attempt: the job's id, its generation, and the attempt's number."""
Scope = tuple[str, str]
"""Who may access an attempt: ``("member", peer id)``, or ``("shared", secret)`` for all members that share a store."""
Emitted = tuple[int, int | None]
"""What a report says of an attempt that has output: its buffer's serial number, and its total once it has ended."""


class RunRequest(NamedTuple):
    """The "run" item, with which a submitter starts an attempt on a worker.

    The fields are in wire order. A new one goes last, and must be optional while the previous release does not send it.
    """

    key: Key
    route: str
    needs: dict[str, float]
    is_alone: bool  # it must run in isolation, because the job is suspected of crashing workers
    timeout: float | None
    fields: bytes  # the task's serialized fields
    inputs: list[bytes]  # the serialized results of the jobs in `after`
    signature: list[Any] | None  # None for the sender's own job, and empty if the author is unknown
    trace: object  # the tracing context, not validated here
    origin: object  # the module of the task's class, not validated here

    @classmethod
    def from_wire(cls, values: Sequence[Any]) -> RunRequest:
        """Validate the values that follow the item's name, and skip those of a later release. Raises ValueError."""
        if len(values) < _RUN_FIELDS:
            raise ValueError("malformed item")
        run = cls(read_key(values[0]), *values[1:_RUN_FIELDS])
        types = (type(run.route), type(run.needs), type(run.is_alone), type(run.fields), type(run.inputs))
        if types != _RUN_FIELD_TYPES:
            raise ValueError("malformed item")
        if run.timeout is not None and not (isinstance(run.timeout, float) and run.timeout > 0):
            raise ValueError("a timeout must be a float above zero")
        if run.signature is not None and not isinstance(run.signature, list):
            raise ValueError("an author's signature must be a list")
        return run

    def demand(self) -> Demand:
        """Return the capacity that the attempt occupies. Raises ValueError if `needs` is invalid."""
        return Demand(self.route, read_needs(self.needs) if self.needs else (), self.is_alone)


_RUN_FIELDS = len(RunRequest._fields)


class Wire(Protocol):
    """Sends and receives a member's frames. Those between its own submitter and worker bypass the network.

    Attributes
    ----------
    receivers
        For each direction, a function of the sender, the session's token, the frame's number and its items.
    """

    def __init__(self, node: Node, members: MemberList) -> None:
        super().__init__(node)
        self._members = members
        self._membership = Members.of(node)
        self.invalid = 0
        self.receivers: dict[int, Callable[[str, bytes, int, list[Any]], None]] = {}
        self.on_linked: Callable[[str], None] = lambda peer_id: None
        self.stream = OrderedStream(
            self, MESSAGE_TYPE, self._on_frame, max_bytes=_MAX_FRAME_BYTES, on_invalid=self.on_invalid
        )

    def on_start(self) -> None:
        """Begin a new run."""
        self.loop = asyncio.get_running_loop()
        self.stream.clear()

    def on_link(self, peer_id: str, up: bool) -> None:
        """Report a new link, before which frames may have been lost."""
        if up:
            self.on_linked(peer_id)

    def post(self, peer_id: str, *frame: Any) -> None:
        """Send a frame. If that fails, the number of the next one shows it."""
        if peer_id == self.node.peer_id:
            self.loop.call_soon(self._on_frame, peer_id, frame)
        elif not self._membership.is_standing_by:
            with suppress(NodeError):
                self.stream.post(peer_id, frame)

    def _on_frame(self, peer_id: str, frame: Any) -> None:
        match frame:
            case [int(direction), bytes(token), int(number), list(items), *_] if len(token) <= 8:
                if receiver := self.receivers.get(direction):
                    receiver(peer_id, token, number, items)
            case _:
                raise ValueError("expected a direction, a token, a number and items")

    def on_invalid(self, peer_id: str, error: ValueError) -> None:
        """Count a malformed frame against its sender."""
        logger.debug("The peer %s has sent an invalid frame of tasks: %s", peer_id, error)
        self.invalid += 1
        self._members.lower_score(peer_id)


class Session:
    """One end of a session. Items that are sent in the same iteration of the event loop share a frame."""

    def __init__(self, wire: Wire, peer_id: str, direction: int, token: bytes) -> None:
        self._wire = wire
        self.peer_id = peer_id
        self._direction = direction
        self.token = token
        self._items: deque[tuple[Sequence[Any], int]] = deque()
        self._frames_sent = 0
        self._frames_received = 0
        self.is_open = True

    def send(self, *item: Any, size: int = 0) -> None:
        """Queue an item, whose payload takes `size` bytes."""
        if self.is_open:
            if not self._items:
                self._wire.loop.call_soon(self.flush)
            self._items.append((item, size + _ITEM_BYTES))

    def ping(self) -> None:
        """Make sure that a frame follows, whose number shows whether an earlier one was lost."""
        if not self._items:
            self.send("ping")

    def is_next(self, number: int) -> bool:
        """Count a received frame, and return whether none before it is missing."""
        self._frames_received += 1
        return number == self._frames_received - 1

    def flush(self) -> None:
        """Send the queued items. Under backpressure, the rest follows when the stream has drained."""
        while self._items and self._wire.running:
            if self._wire.stream.is_congested(self.peer_id):
                self._wire.spawn(self._wire.stream.drain(self.peer_id)).add_done_callback(lambda _: self.flush())
                return
            batch = []
            total = 0
            while self._items and total < _BATCH_BYTES:
                item, size = self._items.popleft()
                batch.append(item)
                total += size
            self._wire.post(self.peer_id, self._direction, self.token, self._frames_sent, batch)
            self._frames_sent += 1

    def close(self) -> None:
        """Send nothing more."""
        self.is_open = False
        self._items.clear()


def check_unknown(item: Any, known: Collection[str]) -> None:
    """Handle an item that matched no pattern. Raise ValueError, unless its name may be from a later release."""
    match item:
        case [str(name), *_] if name not in known:
            return
    raise ValueError("malformed item")


def read_section(section: Any) -> tuple[bytes | None, list[str]]:
    """Return the run and the routes that a worker announces, or ``(None, [])`` if the section is absent or invalid."""
    match section:
        case [bytes(run), list(routes), *_] if len(run) == 8:
            return run, [each for each in routes if isinstance(each, str)]
    return None, []


def read_key(key: Any) -> Key:
    """Return a received key. Raises ValueError."""
    match key:
        # This runs for every job, so it avoids class patterns such as `str(job_id)`, which are slow.
        case [job_id, generation, attempt, *_] if type(job_id) is str and type(generation) is type(attempt) is int:
            if len(job_id) <= 200 and 0 <= generation < 2**32 and 0 < attempt < 2**62:
                return job_id, generation, attempt
    raise ValueError("expected a job's id, its generation and an attempt's number")


def scope_of(peer_id: str, secret: str) -> Scope:
    """Return the scope of a peer that has sent this secret, which is empty unless it has a shared store."""
    return ("shared", secret) if secret else ("member", peer_id)


def read_emitted(field: Any) -> Emitted | None:
    """Return the field of a report that describes the attempt's output. Raises ValueError."""
    match field:
        case None:
            return None
        case [int(serial), int() | None as total, *_] if 0 <= serial < 2**32 and 0 <= (total or 0) < 2**62:
            return serial, total
    raise ValueError("expected the serial number of an attempt's output, and its number of items")


def encode_error(kind: str, text: str, traceback_text: str = "") -> bytes:
    """Serialize a failure's type, message and traceback. Long strings are truncated, and surrogates escaped."""
    parts = kind, text[:_MAX_ERROR_CHARACTERS], traceback_text[-_MAX_ERROR_CHARACTERS:]
    return cbor.encode([each.encode(errors="backslashreplace").decode() for each in parts])


def encode_exception(error: BaseException) -> bytes:
    """As `encode_error`, for any exception."""
    parts = format_exception(error)
    if sum(map(len, parts)) > _MAX_ERROR_CHARACTERS:  # one long message must not displace the frames and the causes
        parts = [each[:_MAX_TRACEBACK_PART_CHARACTERS].removesuffix("\n") + "\n" for each in parts]
    return encode_error(type(error).__name__, error_text(error), "".join(parts))


def read_error(outcome: bytes) -> tuple[str, str, str]:
    """Return the type, text and traceback of a failure. Raises ValueError."""
    match cbor.decode(outcome):
        case [str(kind), str(text), str(traceback_text), *_]:
            return kind, text, traceback_text
    raise ValueError("expected an error's type, text and traceback")


def read_error_type(outcome: bytes | None) -> str:
    """Return the type of a failure, or "" if its outcome cannot be read. Unlike the text, every member may see it."""
    try:
        return read_error(outcome or b"")[0]
    except ValueError:
        return ""
