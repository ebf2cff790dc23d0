"""64 MB from one process to another, beside what the machine gives at best: a plain socket, or the cipher alone.

``python -m benchmarks.node.large`` is the other end of the plain socket.
"""

from __future__ import annotations

import ctypes.util
import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from time import perf_counter_ns, thread_time_ns

from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE
from peercore.bench.node import NodeBench, Sender, expect
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave

_BYTES = 64_000_000
_MESSAGES = 16
_WHOLE = "one message"
_SOCKET = "TCP socket on loopback"
_CIPHER = "AES-256-GCM on one core"
_SLOWER = "TCP socket on loopback or AES-256-GCM on one core, the slower"
_AT_ONCE = 1 << 20
_PIECE = 250_000
"""Stays in the processor's cache, and makes the time of a call nothing beside that of the cipher."""


def large_rows(bench: NodeBench) -> list[Row]:
    """Milliseconds for 64 MB of random bytes, until the other end has all of them."""
    loop, client = bench.loop, bench.clients[PEERCORE]
    assert isinstance(client, Sender)
    whole = os.urandom(_BYTES)
    parts = [os.urandom(_BYTES // _MESSAGES) for _ in range(_MESSAGES)]

    def send(payloads: list[bytes]) -> float:
        start = perf_counter_ns()
        loop.run_until_complete(client.send(payloads, len(payloads)))
        taken = perf_counter_ns() - start
        expect(loop.run_until_complete(client.count()), len(payloads))
        return taken / 1e6

    command = [sys.executable, "-m", __name__]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=without_leak_check()) as other:
        assert other.stdout is not None
        with socket.create_connection(("127.0.0.1", json.loads(other.stdout.readline()))) as plain:
            sides = [
                Side(PEERCORE, lambda: send(parts)),
                Side(_WHOLE, lambda: send([whole])),
                Side(_SOCKET, lambda: _send(plain, whole)),
            ]
            if library := ctypes.util.find_library("crypto"):
                sides.append(Side(_CIPHER, _cipher(ctypes.CDLL(library))))
            samples = interleave(sides, *bench.scale.pick((9, 10), (1, 1)))
    samples[_SLOWER] = list(map(max, samples[_SOCKET], samples.get(_CIPHER, samples[_SOCKET]), strict=False))
    note = f"in {_MESSAGES} messages"
    return [
        compared("64 MB between processes, shared memory, one batch", _SLOWER, samples, unit="ms", note=note),
        compared("64 MB between processes, shared memory, one message", _SLOWER, samples, ours=_WHOLE, unit="ms"),
    ]


def _send(plain: socket.socket, payload: bytes) -> float:
    start = perf_counter_ns()
    plain.sendall(payload)
    plain.recv(1)
    return (perf_counter_ns() - start) / 1e6


def _cipher(openssl: ctypes.CDLL) -> Callable[[], float]:
    """Return what encrypts as much with the system's OpenSSL and tells its milliseconds.

    As ``openssl speed`` does it: one small buffer again and again, and no tags. That program runs for whole seconds, so
    it could not take turns with the other sides.
    """
    openssl.EVP_CIPHER_CTX_new.restype = openssl.EVP_aes_256_gcm.restype = ctypes.c_void_p
    buffer, written = ctypes.create_string_buffer(_PIECE), ctypes.c_int()

    def encrypt() -> float:
        context = ctypes.c_void_p(openssl.EVP_CIPHER_CTX_new())
        fine = openssl.EVP_EncryptInit(context, ctypes.c_void_p(openssl.EVP_aes_256_gcm()), bytes(32), bytes(12))
        start = thread_time_ns()
        for _ in range(_BYTES // _PIECE):
            fine &= openssl.EVP_EncryptUpdate(context, buffer, ctypes.byref(written), buffer, _PIECE)
        taken = thread_time_ns() - start
        openssl.EVP_CIPHER_CTX_free(context)
        if not fine:
            raise ResultsDiffer("OpenSSL does not encrypt")
        return taken / 1e6

    return encrypt


def main() -> None:
    """Read from one connection until it ends, and say so with a byte after each 64 MB."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        print(json.dumps(server.getsockname()[1]), flush=True)
        connection, _ = server.accept()
    buffer, left = bytearray(_AT_ONCE), _BYTES
    with connection:
        while size := connection.recv_into(buffer, min(left, _AT_ONCE)):
            left -= size
            if not left:
                connection.sendall(b".")
                left = _BYTES


if __name__ == "__main__":
    main()
