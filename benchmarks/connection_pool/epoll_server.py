"""The small C++ server of benchmarks/cpp, as a child process on a socket that listens before it starts."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.google_benchmark import BUILD_FOLDERS
from peercore.bench.child_environment import without_preload
from peercore.bench.http_bodies import BODIES, JSON, POSTED_JSON, SINK

PROGRAM = "epoll_server"
EPOLL = "epoll server"
_STOP_S = 10.0


def find() -> Path | None:
    """Return the program's path below the working folder, or None where it has not been built."""
    paths = (folder / PROGRAM for folder in BUILD_FOLDERS)
    return next((path.resolve() for path in paths if path.is_file()), None)


@contextmanager
def running(program: Path) -> Iterator[str]:
    """Run `program` while the context lasts; gives its URL, without a slash at its end."""
    with socket.create_server(("127.0.0.1", 0), backlog=511) as listener:
        listener.setblocking(False)
        process = subprocess.Popen(
            [str(program), str(listener.fileno())],
            stdin=subprocess.PIPE,
            pass_fds=[listener.fileno()],
            env=without_preload(),
            start_new_session=True,
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    assert process.stdin is not None
    try:
        for path, (kind, body) in {**BODIES, SINK: (JSON, POSTED_JSON)}.items():
            process.stdin.write(f"{path} {kind} {len(body)}\n".encode() + body)
        process.stdin.write(b"\n")
        process.stdin.flush()
        yield url
    finally:
        process.stdin.close()
        try:
            process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
