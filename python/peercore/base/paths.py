"""The paths that users give for our files and folders."""

from __future__ import annotations

import os
import re

from peercore.base.logs import get_logger

logger = get_logger(__name__)

# pathlib makes one slash of two, so the schemes of databases are recognised with one as well.
_URL = re.compile(r"\s*(?:[a-z][\w+.:-]*://|(?:postgres(?:ql)?|rediss?|valkeys?|mysql|sqlite)(?:\+\w+)?:/)", re.I)
_KEYWORDS = re.compile(r"\s*(?:host|hostaddr|server|dbname|database|user|password|port|service|sslmode)\s*=", re.I)


def user_path(name: str, value: str | os.PathLike[str]) -> str:
    """Return the path that the option `name` means by `value`: a leading ``~`` is the home folder.

    Raises ValueError for the address of a server, which the error leaves out because it may hold a password.
    """
    path = os.fsdecode(value)
    if _URL.match(path) or _KEYWORDS.match(path):
        raise ValueError(f"{name} must be a path, but looks like the address of a server; a path may begin with ./")
    expanded = os.path.expanduser(path)
    if expanded != path and os.path.lexists(path):
        # Releases before 0.7.0 made a folder named "~", and what they stored there must still be found.
        logger.warning("Using %s, which exists. Move it to %s, which is what ~ means.", os.path.abspath(path), expanded)
        return path
    return expanded
