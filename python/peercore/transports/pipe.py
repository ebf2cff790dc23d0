"""The ``pipe://NAMESPACE/NAME`` transport, which links one user's processes on one host by name.

Each name is a Unix socket in a directory that only this user can write to, so that other users cannot take it over. A
listener replaces a socket file that a killed process has left behind, and removes its own when it closes.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import re
import socket
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from peercore.base.open_files import log_accept_failure
from peercore.base.paths import user_path
from peercore.base.platform.paths import socket_path_in
from peercore.base.variables import unquoted
from peercore.transports.host import Host, Transport

_BASE_VARIABLE = "PEERCORE_PIPE_BASE"
_PART = r"(?!\.\.?(?:/|$))[^/\\@%\x00-\x1f]+"  # one path component, other than "." and ".."
_MAX_PART_BYTES = 80
_BACKLOG = 1024
_ACCEPT_PAUSE_S = 0.1


class PipeTransport(Transport):
    """The sockets are ``BASE/NAMESPACE/NAME``, with BASE from `PEERCORE_PIPE_BASE` or else in the temporary folder."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._listeners: list[tuple[socket.socket, Path, os.stat_result]] = []
        self._loop: asyncio.AbstractEventLoop | None = None
        self._process = os.getpid()

    def check(self, address: str) -> None:
        _path_of(address)

    def may_dial_learned(self, address: str) -> bool:
        return True

    async def listen(self, address: str) -> str:
        path = _path_of(address)
        path.parent.parent.mkdir(0o700, parents=True, exist_ok=True)
        path.parent.mkdir(0o700, exist_ok=True)
        listener = _new_socket()
        try:
            with _private_folder(path) as (folder, short_path):
                fcntl.flock(folder, fcntl.LOCK_EX)  # if two processes find a stale socket, only one replaces it
                if _is_stale(short_path):
                    os.unlink(short_path)
                listener.bind(short_path)
                os.chmod(short_path, 0o600)
                listener.listen(_BACKLOG)
                self._listeners.append((listener, path, os.lstat(short_path)))
        except OSError as error:
            listener.close()
            raise OSError(error.errno, f"cannot listen on {address} ({path}): {error.strerror}") from None
        self._loop = asyncio.get_running_loop()
        self._watch(listener, address)
        return address

    async def dial(self, address: str, peer_id: str) -> socket.socket:
        stream = _new_socket()
        try:
            with _private_folder(_path_of(address)) as (_, short_path):
                stream.connect(short_path)  # a Unix socket connects or fails at once
        except OSError:
            stream.close()
            raise
        return stream

    async def close(self) -> None:
        for listener, path, status in self._listeners:
            if self._loop is not None and not self._loop.is_closed():
                self._loop.remove_reader(listener)
            # Unlink before closing, so that nobody replaces the socket as stale in between. Leave the file alone in a
            # forked child, and if it is no longer ours.
            with suppress(OSError):
                if os.getpid() == self._process and os.path.samestat(path.lstat(), status):
                    path.unlink()
            listener.close()

    def _watch(self, listener: socket.socket, address: str) -> None:
        if listener.fileno() >= 0:
            asyncio.get_running_loop().add_reader(listener, self._accept, listener, address)

    def _accept(self, listener: socket.socket, address: str) -> None:
        try:
            self.host.accept(listener.accept()[0], "pipe")
        except BlockingIOError, ConnectionAbortedError:  # that client has gone
            pass
        except OSError as error:
            log_accept_failure(address, error.errno)
            # Pause, since an error such as a lack of descriptors would recur at once.
            asyncio.get_running_loop().remove_reader(listener)
            asyncio.get_running_loop().call_later(_ACCEPT_PAUSE_S, self._watch, listener, address)


def _path_of(address: str) -> Path:
    parts = re.fullmatch(f"({_PART})/({_PART})", address.partition("://")[2])
    if not parts or max(len(os.fsencode(part)) for part in parts.groups()) > _MAX_PART_BYTES:
        raise ValueError(
            f'"{address}" is not a node address: expected pipe://NAMESPACE/NAME, each of 1 to {_MAX_PART_BYTES} bytes, '
            'without "/", "\\", "@" or "%", and neither "." nor ".."'
        )
    given = user_path(_BASE_VARIABLE, unquoted(os.environ.get(_BASE_VARIABLE, "")))
    base = given or Path(tempfile.gettempdir(), f"peercore-{os.geteuid()}")
    return Path(base, *parts.groups()).absolute()


@contextmanager
def _private_folder(path: Path) -> Iterator[tuple[int, str]]:
    """Open a socket's directory, check that it is private, and yield its descriptor and a short path to the socket."""
    folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        status = os.fstat(folder)
        if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            raise PermissionError(
                errno.EACCES, f"{path.parent} is another user's, or others may write to it: set {_BASE_VARIABLE}"
            )
        try:
            short_path = socket_path_in(folder, path)
        except OSError as error:
            raise OSError(error.errno, f"{error.strerror}: set {_BASE_VARIABLE}") from None
        yield folder, short_path
    finally:
        fcntl.flock(folder, fcntl.LOCK_UN)  # a forked child may share the descriptor
        os.close(folder)


def _new_socket() -> socket.socket:
    made = socket.socket(socket.AF_UNIX)
    made.setblocking(False)
    return made


def _is_stale(path: str) -> bool:
    """Return whether it is a socket on which nobody listens, as a killed process leaves it."""
    with suppress(FileNotFoundError), _new_socket() as probe:
        return stat.S_ISSOCK(os.lstat(path).st_mode) and probe.connect_ex(path) == errno.ECONNREFUSED
    return False
