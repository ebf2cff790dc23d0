"""Lets a process prove to another on the same host that both run as the same user.

The prover holds a name, which the verifier looks up. On Linux that is an abstract Unix socket, whose owner the kernel
tells. In the POSIX build it is a locked file in a directory that only the user can enter. Either proof ends with its
process. The two builds do not accept each other's proofs.
"""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import stat
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from peercore.base.platform import POSIX

_CREDENTIALS = struct.Struct("iII")  # pid, uid, gid
_BASE = "/tmp"  # not $TMPDIR, which an MCP host does not pass to the commands that it starts


@contextmanager
def proving(name: str) -> Iterator[None]:
    """Hold `name`, a valid file name, during the block. If that fails, the block runs without a proof."""
    with ExitStack() as stack:
        with suppress(OSError):
            (_hold_file if POSIX else _hold_socket)(name, stack)
        yield


def is_proven(name: str) -> bool:
    """Return whether a process of this user on this host is `proving` the name."""
    with suppress(OSError), ExitStack() as stack:
        return (_is_file_held if POSIX else _is_socket_held)(name, stack)
    return False


def _hold_socket(name: str, stack: ExitStack) -> None:
    listener = stack.enter_context(socket.socket(socket.AF_UNIX))
    listener.bind(f"\0{name}")  # the leading null byte selects the abstract namespace
    listener.listen()


def _is_socket_held(name: str, stack: ExitStack) -> bool:
    probe = stack.enter_context(socket.socket(socket.AF_UNIX))
    probe.setblocking(False)
    probe.connect(f"\0{name}")
    _pid, uid, _gid = _CREDENTIALS.unpack(probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return bool(uid == os.geteuid())


def _hold_file(name: str, stack: ExitStack) -> None:
    with suppress(FileExistsError):
        os.mkdir(_folder_path(), 0o700)
    folder = _open_folder(stack)
    file = os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
    stack.callback(os.close, file)
    stack.callback(_remove, name, folder)
    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _is_file_held(name: str, stack: ExitStack) -> bool:
    file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=_open_folder(stack))
    stack.callback(os.close, file)
    try:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return os.fstat(file).st_uid == os.geteuid()
    return False  # a killed process has left the file behind


def _folder_path() -> str:
    return f"{_BASE}/peercore-proofs-{os.geteuid()}"


def _open_folder(stack: ExitStack) -> int:
    """Open this user's directory of proofs. Raises OSError unless it is private, since anybody can take its name."""
    folder = os.open(_folder_path(), os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    stack.callback(os.close, folder)
    status = os.fstat(folder)
    if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise PermissionError(errno.EACCES, f"{_folder_path()} is another user's, or others may enter it")
    return folder


def _remove(name: str, folder: int) -> None:
    with suppress(OSError):  # the system may have cleaned its temporary files
        os.unlink(name, dir_fd=folder)
