"""The exceptions of the mesh, of nodes and their protocols, of the queues, of the router and of the rate limiter.

Each class is the same object as in the package that raises it. The connection pool's exceptions are in
`peercore.pool.errors`, because they derive from aiohttp's, which is slow to import.
"""

from peercore.agents.rpc import RpcError
from peercore.cbor import CborError
from peercore.groups.errors import BacklogFull, GroupError, InvalidToken, NotAMember, NotPermitted
from peercore.mailbox.errors import MailboxError, MailboxFull, NotAllowed, UnknownRecipient
from peercore.mesh.errors import EventsPruned, InvalidTicket, TaskCancelled, TaskFailed
from peercore.node.errors import (
    HandshakeError,
    LinkLost,
    MessageTooLarge,
    MessageTypeInUse,
    NodeClosed,
    NodeError,
    ProtocolViolation,
    RequestFailed,
    SendQueueFull,
    TooFewRelays,
    Unconfirmed,
    UnknownPeer,
    VersionMismatch,
    WrongPeerError,
)
from peercore.outbox.errors import DoNotRetry, RetryLater
from peercore.outbox.sender import Undeliverable
from peercore.overlay import OverlayError
from peercore.queue.errors import MessageIdConflict, NoQueue, PayloadTooLarge, QueueFull, SchemaVersionError
from peercore.ratelimit.errors import RateLimitExceeded
from peercore.registry.bootstrap import BootstrapError
from peercore.routing.errors import NoAgentAvailable
from peercore.topics.retained import RetainedFull

__all__ = [
    "BacklogFull",
    "BootstrapError",
    "CborError",
    "DoNotRetry",
    "EventsPruned",
    "GroupError",
    "HandshakeError",
    "InvalidTicket",
    "InvalidToken",
    "LinkLost",
    "MailboxError",
    "MailboxFull",
    "MessageIdConflict",
    "MessageTooLarge",
    "MessageTypeInUse",
    "NoAgentAvailable",
    "NoQueue",
    "NodeClosed",
    "NodeError",
    "NotAMember",
    "NotAllowed",
    "NotPermitted",
    "OverlayError",
    "PayloadTooLarge",
    "ProtocolViolation",
    "QueueFull",
    "RateLimitExceeded",
    "RequestFailed",
    "RetainedFull",
    "RetryLater",
    "RpcError",
    "SchemaVersionError",
    "SendQueueFull",
    "TaskCancelled",
    "TaskFailed",
    "TooFewRelays",
    "Unconfirmed",
    "Undeliverable",
    "UnknownPeer",
    "UnknownRecipient",
    "VersionMismatch",
    "WrongPeerError",
]
