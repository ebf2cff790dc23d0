"""Validates and expands the file and directory paths that users pass as options.

Paths from configuration files have not been through a shell, so ``~`` and ``$HOME`` arrive unexpanded. Users also pass
database URLs by mistake. Taken literally, either would silently create a wrong file, perhaps with a password in its
name. `user_path` expands the first kind, and rejects the second by heuristics. A leading ``./`` bypasses them.
"""

from __future__ import annotations

import os
import re

from peercore.base.logs import get_logger
from peercore.base.variables import unquoted

logger = get_logger(__name__)

_DATABASES = r"(?:postgres(?:ql)?|rediss?|valkeys?|mysql|mariadb|mongodb|sqlite)(?:\+\w+)?"
_KEYWORDS = r"(?:host|hostaddr|server|data source|dsn|dbname|database|user|user id|uid|port|service|sslmode)"
_HOST = r"(?:\[[\w:%.]+]|[\w.-]+)"
# pathlib makes one slash of two, so the schemes of databases are recognized with one as well.
_WITH_PASSWORD = re.compile(
    rf"""(?://)? [^/:@]* : .* @ [\w\[]         # user:password@host, also behind a scheme
    | .* / {_DATABASES} :/ .* @                # a URL that was joined to a folder
    | (?: .* [\s;?&:] )? (?:password|pwd) \s* =""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
_URL = re.compile(rf"[^/]*\w://|jdbc:|{_DATABASES}:/", re.IGNORECASE)
# Connection strings such as "host=db user=app", and "host:5432".
_WITHOUT_SCHEME = re.compile(
    rf"(?:[^/]*[\s;:])?{_KEYWORDS}\s*=|(?://)?(?:[^/]*[@,])?{_HOST}:\d{{2,5}}(?:[/?]|$)", re.IGNORECASE
)
_FILE_IN_FOLDER = re.compile(r"[^\s;]*[^\s;=]/[^\s;/=]+\.\w+")
"""Real paths that `_WITHOUT_SCHEME` also matches, such as user=alice/queue.db and 10.0.0.1:8000/queue.db."""
_HOME_VARIABLE = re.compile(r"^\$(?:HOME|\{HOME})(?=/|$)")
_UNEXPANDED = re.compile(r"\$[A-Za-z_{(][^/]*|~[^/]+(?=/)")
"""A first component that a shell would have replaced: a variable, or the home folder of a user."""


def is_address(path: str) -> bool:
    """Return whether a text is more likely the address of a server than a path."""
    text = path.strip(" \t\r\n\ufeff\"'`<>\u2018\u2019\u201c\u201d")
    if text.startswith("./"):
        return False
    if _WITH_PASSWORD.match(text) or _URL.match(text):
        return True
    return bool(_WITHOUT_SCHEME.match(text)) and not _FILE_IN_FOLDER.fullmatch(text) and not os.path.lexists(path)


def user_path(name: str, value: str | os.PathLike[str]) -> str:
    """Return the path that the option `name` means by `value`: a leading ``~`` or ``$HOME`` is the home folder.

    Raises ValueError for the address of a server, which the error leaves out because it may hold a password, and
    for a path that begins with another variable or with an unknown user, unless a folder of that name exists. The
    same goes for ``~`` if there is no home folder.
    """
    path = os.fsdecode(value)
    if is_address(path):
        raise ValueError(f"{name} must be a path, but looks like the address of a server; a path may begin with ./")
    # Blanks or quotes in front would make a relative path of one that starts at the root or the home folder.
    meant = unquoted(path) if re.match(r"""[\s"']+[~$/]""", path) else path
    expanded = os.path.expanduser(_HOME_VARIABLE.sub("~", meant))
    if expanded != path and os.path.lexists(path):
        # Releases before 0.7.0 made a folder named "~", and what they stored there must still be found.
        logger.warning(
            "Using %s, which exists. Move it to %s, which is the expanded path.", os.path.abspath(path), expanded
        )
        return path
    if (first := _UNEXPANDED.match(expanded)) and not os.path.lexists(first[0]):
        cause = "there is no such user" if expanded[0] == "~" else "no variable but $HOME is expanded"
        raise ValueError(f"{name} begins with {first[0]!r}, but {cause}; give the full path")
    if expanded.partition("/")[0] == "~" and not os.path.lexists("~"):
        raise ValueError(
            f"{name} is in the home directory, but HOME is not set and this user has no passwd entry; "
            "give the full path"
        )
    return expanded
