"""Every error of the core reaches Python as an exception that callers know."""

import asyncio
import pickle
import sqlite3

import aiohttp
import pytest

from peercore import _core
from peercore.node import errors as node_errors
from peercore.pool import errors
from peercore.queue.errors import MessageIdConflict, PayloadTooLarge, QueueFull, SchemaVersionError


def test_every_core_error_has_a_message_and_an_exception_of_its_own_kind() -> None:
    assert _core.error_table() == {
        "invalid configuration": ValueError,
        "invalid argument": ValueError,
        "key too long": ValueError,
        "table is full": MemoryError,
        "date value out of range": OverflowError,
        "out of memory": MemoryError,
        "opened before this process was forked; open it again in the child": RuntimeError,
        "the queue is closed": sqlite3.ProgrammingError,
        "database is locked": sqlite3.OperationalError,
        "unable to open database file": sqlite3.OperationalError,
        "database or disk is full": sqlite3.OperationalError,
        "disk I/O error": sqlite3.OperationalError,
        "attempt to write a readonly database": sqlite3.OperationalError,
        "file is not a database": sqlite3.DatabaseError,
        "database disk image is malformed": sqlite3.DatabaseError,
        "not the schema of an offline queue": SchemaVersionError,
        "constraint failed": sqlite3.IntegrityError,
        "database error": sqlite3.OperationalError,
        "queue is full": QueueFull,
        "message is larger than the queue": QueueFull,
        "message id is taken by another message": MessageIdConflict,
        "payload too large": PayloadTooLarge,
        "OpenSSL refused": RuntimeError,
        "request refused": ValueError,
        "host not found": errors.PeerNotFound,
        "cannot connect": errors.PeerConnectError,
        "connect timed out": errors.PeerConnectTimeout,
        "all connections to the peer are busy": errors.PoolSaturated,
        "connection lost": errors.PeerDisconnected,
        "request timed out": asyncio.TimeoutError,
        "TLS failed": errors.PeerTlsError,
        "certificate not trusted": errors.PeerCertificateError,
        "not an HTTP/1.1 response": errors.BadAnswer,
        "response too large": errors.AnswerTooLarge,
        "content does not decode": errors.BadAnswer,
        "WebSocket protocol error": errors.WebSocketError,
        "WebSocket message too large": errors.WebSocketError,
        "link handshake failed": node_errors.HandshakeError,
        "peer identity mismatch": node_errors.WrongPeerError,
        "the peer violated the link protocol": node_errors.ProtocolViolation,
        "message too large": node_errors.MessageTooLarge,
        "the peer's send queue is full": node_errors.SendQueueFull,
        "the link to the peer was lost": node_errors.LinkLost,
    }


def test_errors_of_the_queue_are_what_callers_of_v1_2_catch() -> None:
    assert issubclass(QueueFull, sqlite3.OperationalError)
    assert issubclass(MessageIdConflict, sqlite3.IntegrityError)
    assert issubclass(SchemaVersionError, sqlite3.DatabaseError)
    assert issubclass(PayloadTooLarge, ValueError)


@pytest.mark.parametrize("code", [code for code in _core.error_table().values() if code.__module__ == errors.__name__])
def test_errors_of_requests_are_what_callers_of_aiohttp_catch(code: type[Exception]) -> None:
    raised = code("what went wrong")
    assert isinstance(raised, aiohttp.ClientError)
    assert str(raised) == "what went wrong"
    assert str(pickle.loads(pickle.dumps(raised))) == "what went wrong"


def test_what_aiohttp_has_a_name_for_is_of_that_name() -> None:
    assert issubclass(errors.PeerConnectError, aiohttp.ClientConnectorError)
    assert issubclass(errors.PeerCertificateError, aiohttp.ClientConnectorCertificateError)
    assert issubclass(errors.PeerDisconnected, aiohttp.ServerDisconnectedError)
    assert issubclass(errors.PoolSaturated, aiohttp.ServerTimeoutError)
    assert errors.ServerError(503).status == 503
