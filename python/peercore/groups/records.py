"""The wire formats of groups: signed records, and the requests and responses that carry them.

The named tuples are serialized as arrays, so their field order is part of the protocol. Each `read` method checks the
types of untrusted input, and raises ValueError if it is malformed. `Replica` builds and interprets the messages.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any, NamedTuple

from peercore.signed import Format, FromLaterRelease, fields

VERSION = 2
_HASH_BYTES = 32
_FINGERPRINT_BYTES = 4


def _format(kind: str, *shapes: Any, added: tuple[Any, ...] = (), is_strict: bool = False) -> Format:
    """Return a format. `added` has the fields that version 2 has appended, which are None in a record of version 1."""
    return Format(f"group {kind}", VERSION, (*shapes, *added), previous_fields=len(shapes), is_strict=is_strict)


# docs/internals/formats/groups.md names the fields.
# Members of all releases must agree on which changes are valid, so none may accept a field that another refuses.
CHANGE = _format(
    "change", [bytes], str, (str, type(None)), [bytes], added=(bytes, bytes, int, bytes, bytes), is_strict=True
)
CHECKPOINT = _format("checkpoint", bytes, int, [list], [list], [list], [bytes], is_strict=True)
INVITATION = _format("invitation", bytes, [bytes], str, float, [str], bytes, added=(int,))
BATCH = _format("batch", bytes, bytes, bytes, int, int, bytes, int, bytes, added=(int, int, bytes, int, [str]))
PROGRESS = _format("progress", bytes, bytes, int, [list])
REQUEST = _format("request", str, bytes, bytes)
RESPONSE = _format("response", bytes, bytes)
CARD = _format("card", int, [str])  # only in older directories


def digest(data: bytes) -> bytes:
    """Return the SHA-256 of `data`."""
    return hashlib.sha256(data).digest()


def epoch_of(generation: bytes, heads: list[bytes], members: Iterable[str]) -> bytes:
    """Return a history's hash, followed by its members' fingerprints."""
    history_hash = digest(generation + b"".join(heads))
    return history_hash + b"".join(sorted(_fingerprint(history_hash, peer) for peer in members))


def epoch_excludes(epoch: bytes, peer: str) -> bool:
    """Whether an epoch lists its members, and not this peer. Batches that were stored before 0.10.0 list none."""
    fingerprints = epoch[_HASH_BYTES:]
    return bool(fingerprints) and _fingerprint(epoch[:_HASH_BYTES], peer) not in fingerprints


def _fingerprint(history_hash: bytes, peer: str) -> bytes:
    # The hash is a salt, so nobody can prepare an identity whose fingerprint collides with a member's.
    return digest(history_hash + peer.encode())[:_FINGERPRINT_BYTES]


class Header(NamedTuple):
    """What the author of a batch has signed. The fields from `depth` on are None in a batch of version 1."""

    author: str
    group: bytes
    epoch: bytes
    stream: bytes
    first: int
    last: int
    key_digest: bytes
    size: int
    data_digest: bytes
    depth: int | None  # the depth of the author's history: the batch is for members admitted by then
    oldest: int  # the first message that anybody was still owed
    previous_stream: bytes  # these two name the end of the batch before it
    previous_last: int
    newcomers: list[str]  # the recipients for whom this batch is the first

    @classmethod
    def read(cls, record: bytes, *, is_stored: bool = False) -> Header:
        """Return the header in a record. is_stored: its signature was checked before."""
        author, _, content = BATCH.read_unchecked(record) if is_stored else BATCH.open(record)
        return cls(author, *content)


class Progress(NamedTuple):
    """An author's signed report of who lacks its messages. Members keep copies for those, and show it to them."""

    author: str
    group: bytes
    stream: bytes
    last: int
    behind: dict[str, int]  # recipient -> its cursor

    @classmethod
    def read(cls, record: bytes) -> Progress | None:
        """Return the report in a record, or None for one of a later version: messages arrive without it too."""
        try:
            author, _, (group, stream, last, behind) = PROGRESS.open(record)
        except FromLaterRelease:
            return None
        return cls(author, group, stream, last, dict(fields(each, str, int) for each in behind))

    def cursor_of(self, peer: str) -> int:
        """Return the number up to which nothing is owed to a peer."""
        return self.behind.get(peer, self.last)


class Piece(NamedTuple):
    """A batch of messages, or a part of a large one."""

    header: bytes  # a signed record
    sealed_key: bytes  # the batch's key, encrypted for the recipient
    number: int  # the piece's index within the batch
    data: bytes


class Request(NamedTuple):
    """A "sync" request, with the member list changes and messages that the receiver lacks. It is idempotent."""

    group: bytes
    generation: bytes
    heads: list[bytes]
    changes: list[bytes]
    run: bytes  # the receiver's run id from its last response, so a forwarder cannot replay this after a restart
    stream: bytes
    progress: bytes  # a signed record, if there is a new one
    waiting: bool  # the sender awaits an acknowledgement, so the response may wait for the handler
    pieces: list[Any]

    @classmethod
    def read(cls, value: Any) -> Request:
        """Return the request in a message's payload."""
        member_list = bytes, bytes, [bytes], [bytes]
        *start, pieces = fields(value, *member_list, bytes, bytes, bytes, bool, list)
        return cls._make([*start, _read_pieces(pieces)])


class Response(NamedTuple):
    """The receiver's state after a `Request`, with the changes that the requester lacks."""

    public_key: bytes
    run: bytes
    in_sync: bool  # it has every change that the request's heads stand for
    generation: bytes
    heads: list[bytes]
    changes: list[bytes]
    back_dated: bytes  # the id of a change that it has refused
    position: int  # the number of the last handled message in the request's stream
    next_piece: int  # the index of the piece that it expects next
    busy: bool  # messages wait for its handler
    has_handler: bool
    refusal: str  # why it does not take the message after `position`

    @classmethod
    def read(cls, value: Any) -> Response:
        """Return the response in a message's payload."""
        member_list = bool, bytes, [bytes], [bytes], bytes
        return cls(*fields(value, bytes, bytes, *member_list, int, int, bool, bool, str))


class Offer(NamedTuple):
    """Copies of a third member's batches, for one that may have missed them. The first offer has no pieces."""

    group: bytes
    generation: bytes
    heads: list[bytes]
    run: bytes
    newest: bytes  # the last header of the stream that the sender has
    progress: bytes  # the author's last report on the stream, if the sender has one
    pieces: list[Any]

    @classmethod
    def read(cls, value: Any) -> Offer:
        """Return the offer in a message's payload."""
        *start, pieces = fields(value, bytes, bytes, [bytes], bytes, bytes, bytes, list)
        return cls._make([*start, _read_pieces(pieces)])


class OfferResponse(NamedTuple):
    """The receiver's progress in the offered stream. The shared fields mean the same as in `Response`."""

    public_key: bytes
    run: bytes
    position: int
    next_piece: int
    busy: bool
    is_wanted: bool  # it takes this stream from this peer now

    @classmethod
    def read(cls, value: Any) -> OfferResponse:
        """Return the response in a message's payload."""
        return cls(*fields(value, bytes, bytes, int, int, bool, bool))


def _read_pieces(pieces: list[Any]) -> list[Piece]:
    return [Piece(*fields(each, bytes, bytes, int, bytes)) for each in pieces]
