"""Where the files are that worker processes map, and which other files belong to them."""

from __future__ import annotations

import os

from peercore.base.platform import POSIX

# Not $TMPDIR, which differs between a shell, sudo and a service. Like /dev/shm, macOS's /tmp is emptied by a restart.
FOLDER = "/tmp" if POSIX else "/dev/shm"

NAME_PREFIX = "peercore.posix-" if POSIX else "peercore-"
"""The builds lock a file differently, so no name of one is a name of the other, even if /tmp links to /dev/shm."""

LOCK_SUFFIXES = (".lock",) if POSIX else ()
"""The core creates a lock file with each of these suffixes beside a mapped file."""

PIN_DIRECTORY = os.O_DIRECTORY | (os.O_RDONLY if POSIX else os.O_PATH)
"""The flags that open a directory only to keep its inode allocated."""
