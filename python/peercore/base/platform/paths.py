"""Paths that differ between the systems: those of open descriptors, and of other programs' settings."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

from peercore.base.platform import MACOS, POSIX

_MAX_SOCKET_PATH_BYTES = 103  # macOS's limit, which is four below Linux's

# Where MCP hosts keep the settings that can disable a server.
CLAUDE_CODE_FOLDER = Path("/Library/Application Support/ClaudeCode" if MACOS else "/etc/claude-code")
GEMINI_FOLDER = Path("/Library/Application Support/GeminiCli" if MACOS else "/etc/gemini-cli")
VS_CODE_CONFIG = "Library/Application Support" if MACOS else ".config"
"""The folder that holds VS Code's ``Code/User``, relative to the home directory."""


def path_of_descriptor(descriptor: int) -> str:
    """Return a path by which this process can open one of its pipes again."""
    return f"/dev/fd/{descriptor}" if POSIX else f"/proc/self/fd/{descriptor}"


def socket_path_in(folder: int, path: Path) -> str:
    """Return the address of the Unix socket at `path`, whose directory is open as `folder`. Raises OSError.

    The address leads into that very directory, even if another user renames what they can. Linux goes through the
    descriptor, which also keeps the address short. The POSIX build has only the real path, and so has to check it.
    """
    if not POSIX:
        return f"/proc/self/fd/{folder}/{path.name}"

    real = Path(os.path.realpath(path.parent), path.name)
    if (length := len(os.fsencode(real))) > _MAX_SOCKET_PATH_BYTES:
        raise OSError(
            errno.ENAMETOOLONG, f"{real} has {length} bytes, and a socket's path may have {_MAX_SOCKET_PATH_BYTES}"
        )
    # From the root down, so that no directory can be replaced after its check.
    for parent in reversed(real.parents):
        if not _is_safe_from_others(parent.lstat()):
            raise PermissionError(errno.EACCES, f"{parent} is another user's, or others may write to it")
    if not os.path.samestat(real.parent.lstat(), os.fstat(folder)):
        raise PermissionError(errno.EACCES, f"{path.parent} has just been replaced")
    return str(real)


def _is_safe_from_others(status: os.stat_result) -> bool:
    """Return whether this is a directory in which no other user but root can rename this user's or root's entries."""
    is_shared = status.st_mode & (stat.S_IWGRP | stat.S_IWOTH) and not status.st_mode & stat.S_ISVTX
    return stat.S_ISDIR(status.st_mode) and status.st_uid in (0, os.geteuid()) and not is_shared
