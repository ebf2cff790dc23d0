"""What servers do wrong, as scripts for `ScriptedServer`, each with whether a good client gets an answer from it.

Every script answers the first request of a connection; where it is about a kept connection it goes on from there.
"""

from __future__ import annotations

from dataclasses import dataclass

from tests.servers.scripted import (
    Script,
    answer,
    chunked,
    forever,
    half_close,
    hang,
    json_answer,
    pause,
    request,
    request_head,
    reset,
    send,
    slowly,
)

BODY = b'{"ok": true}'
TYPE = {"Content-Type": "application/json"}
CHUNKED = {**TYPE, "Transfer-Encoding": "chunked"}
WHOLE = json_answer(BODY)


def no_length(body: bytes, **headers: str) -> bytes:
    """An answer that ends with its connection."""
    return answer(body, headers={**TYPE, **headers}, content_length=None)


def in_chunks(*parts: bytes) -> bytes:
    """An answer whose body is these bytes as they are."""
    return answer(b"".join(parts), headers=CHUNKED, content_length=None)


@dataclass(frozen=True)
class Misbehaviour:
    """script: of each connection. answered: whether the first request is answered with `BODY` as it should; None where
    a client may think either way."""

    script: Script
    answered: bool | None


HEADERS_64K = {f"X-Filler-{number}": "x" * 1000 for number in range(64)}

MISBEHAVIOURS: dict[str, Misbehaviour] = {
    # Late, but right.
    "slow headers": Misbehaviour([request(), slowly(WHOLE[:-12], 0.002, 4), send(BODY)], True),
    "slow body": Misbehaviour([request(), send(WHOLE[:-12]), slowly(BODY, 0.005)], True),
    "interim answers": Misbehaviour(
        [request(), send(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: <x>\r\n\r\n"), send(WHOLE)],
        True,
    ),
    "chunks of one byte": Misbehaviour(
        [request(), send(in_chunks(chunked(*(BODY[at : at + 1] for at in range(len(BODY))))))], True
    ),
    "chunk extensions and trailers": Misbehaviour(
        [request(), send(in_chunks(b"c;name=value\r\n" + BODY + b"\r\n", b"0\r\nX-Sum: 1\r\n\r\n"))], True
    ),
    "body until the end": Misbehaviour([request(), send(no_length(BODY)), half_close(), hang()], True),
    "closes after the answer": Misbehaviour([request(), send(WHOLE)], True),
    "resets after the answer": Misbehaviour([request(), send(WHOLE), pause(0.05), reset()], True),
    "half-closes after the answer": Misbehaviour([request(), send(WHOLE), half_close(), hang()], True),
    "says close and does not": Misbehaviour(
        [request(), send(json_answer(BODY, headers={"Connection": "close"})), hang()], True
    ),
    "rubbish after the answer": Misbehaviour([request(), send(WHOLE + b"rubbish\r\n\r\n"), hang()], None),
    "second answer nobody asked for": Misbehaviour(
        [request(), send(WHOLE + json_answer(b'{"stolen": true}')), hang()], True
    ),
    "bytes on an idle connection": Misbehaviour(
        [request(), send(WHOLE), pause(0.05), send(json_answer(b'{"stolen": true}')), hang()], True
    ),
    "answers before the request's body": Misbehaviour(
        [request_head(), send(WHOLE), request(), forever(request(), send(WHOLE))], True
    ),
    # Not an answer.
    "closes at once": Misbehaviour([], False),
    "resets before the answer": Misbehaviour([request(), reset()], False),
    "closes before the answer": Misbehaviour([request()], False),
    "half-closes before the answer": Misbehaviour([request(), half_close(), hang()], False),
    "closes amid the headers": Misbehaviour([request(), send(WHOLE[:20])], False),
    "resets amid the headers": Misbehaviour([request(), send(WHOLE[:20]), pause(0.02), reset()], False),
    "resets amid the body": Misbehaviour([request(), send(WHOLE[:-5]), pause(0.02), reset()], False),
    "closes amid the body": Misbehaviour([request(), send(WHOLE[:-5])], False),
    "length too large": Misbehaviour([request(), send(answer(BODY, headers=TYPE, content_length=50))], False),
    "closes amid the chunks": Misbehaviour([request(), send(in_chunks(chunked(BODY, end=b"")))], False),
    "chunk size that is no number": Misbehaviour([request(), send(in_chunks(b"xyz\r\n" + BODY + b"\r\n"))], False),
    "chunk longer than its size": Misbehaviour(
        [request(), send(in_chunks(b"4\r\n" + BODY + b"\r\n0\r\n\r\n")), hang()], False
    ),
    "two lengths": Misbehaviour(
        [request(), send(answer(BODY, headers={**TYPE, "Content-length": "5"})), hang()], False
    ),
    "length that is no number": Misbehaviour(
        [request(), send(answer(BODY, headers={**TYPE, "Content-Length": "+12"}, content_length=None)), hang()], False
    ),
    "64 KB of headers": Misbehaviour(
        [request(), send(json_answer(BODY, headers=HEADERS_64K)), forever(request(), send(WHOLE))], None
    ),
    "one header of 2 MB": Misbehaviour(
        [request(), send(json_answer(BODY, headers={"X-Long": "x" * (2 << 20)})), hang()], False
    ),
    "no HTTP": Misbehaviour([request(), send(b"220 mail.example ESMTP\r\n"), hang()], False),
    "status line without a status": Misbehaviour([request(), send(b"HTTP/1.1 abc OK\r\n\r\n"), hang()], False),
    "status of two digits": Misbehaviour([request(), send(b"HTTP/1.1 20 OK\r\n\r\n"), hang()], False),
    "zero bytes": Misbehaviour([request(), send(bytes(64)), hang()], False),
    "never answers": Misbehaviour([request(), hang()], False),
    "never reads": Misbehaviour([pause(30.0)], False),
}

NO_BODY_STATUSES: dict[int, Script] = {
    # RFC 9112, 6.3: these have no body (the length in a 304 is that of the cached one), so the next response follows.
    status: [
        request(),
        send(b"HTTP/1.1 %d No Body\r\nContent-Length: %d\r\n\r\n" % (status, 0 if status == 204 else 12)),
        forever(request(), send(WHOLE)),
    ]
    for status in (204, 304)
}

CLOSES_BETWEEN_REQUESTS: Script = [request(), send(WHOLE)]
"""Promises to keep the connection, and closes it."""


def closes_after(count: int) -> Script:
    """Answers `count` requests, reads one more, and closes without an answer."""
    return [*[step for _ in range(count) for step in (request(), send(WHOLE))], request()]


FLAWLESS: Script = [forever(request(), send(WHOLE))]
