"""Validates and generates member names.

A name appears in targets such as ``"member:agent"``, and is accepted wherever a peer id is. It therefore has no colon,
and is shorter than a peer id. `naming.py` decides who gets a name that several members claim.
"""

from __future__ import annotations

import itertools
import re
import socket
from collections.abc import Iterable

_MAX_LENGTH = 63  # a peer id has 64 characters
_NAME = re.compile(rf"\w[\w.-]{{0,{_MAX_LENGTH - 1}}}")
_ID_DIGITS = 12


def is_name(value: object) -> bool:
    """Return whether a member may have `value` as its name."""
    return isinstance(value, str) and _NAME.fullmatch(value) is not None


def check_name(name: object) -> str:
    """Return `name` if a member may have it. Raises TypeError or ValueError."""
    if not isinstance(name, str):
        raise TypeError(f"a member's name must be a str, not {type(name).__name__}")
    if not is_name(name):
        # A long text may be a ticket in the wrong place.
        shown = repr(name) if len(name) <= _MAX_LENGTH else f"a text of {len(name)} characters"
        raise ValueError(
            f"a member's name must have 1 to {_MAX_LENGTH} letters, "
            f'digits, "_", "." or "-", and must not start with "." or "-"; got {shown}'
        )
    return name


def host_name() -> str:
    """Return the name of this host, without its domain, as a member's name."""
    host = socket.gethostname().partition(".")[0]
    name = re.sub(r"[^\w-]+", "-", host).strip("-")
    return name[:_MAX_LENGTH] or "member"


def with_peer_id(name: str, peer_id: str) -> str:
    """Return a name that ends in the start of a peer id."""
    return _with_suffix(name, peer_id[:_ID_DIGITS])


def first_free(name: str, taken: Iterable[str]) -> str:
    """Return the first of NAME, NAME-2, NAME-3 and so on that is not taken, ignoring case."""
    folded = {each.casefold() for each in taken}
    numbered = (_with_suffix(name, str(number)) for number in itertools.count(2))
    return next(each for each in itertools.chain([name], numbered) if each.casefold() not in folded)


def _with_suffix(name: str, suffix: str) -> str:
    return f"{name[: _MAX_LENGTH - len(suffix) - 1]}-{suffix}"
