"""Who may change a group's member list: the rules of `peercore.groups` and of the `group_messaging` service."""

from __future__ import annotations

from collections.abc import Mapping

OWNER, ADMIN, MEMBER, VIEWER = ROLES = ("owner", "admin", "member", "viewer")
RANK = {OWNER: 4, ADMIN: 3, MEMBER: 2, VIEWER: 1, None: 0}
"""None stands for somebody who is not in the group."""


def needed_role(old: str | None, new: str | None, *, own: bool) -> str:
    """Return the lowest role that may change a role from `old` to `new`. own: it is that of the one who changes it."""
    if own and new is None:
        return VIEWER
    return OWNER if OWNER in (old, new) else ADMIN


def leaves_no_owner(roles: Mapping[str, str], target: str, new: str | None) -> bool:
    """Whether a change takes the last owner from a group that still has members afterwards."""
    if roles.get(target) != OWNER or new == OWNER or (new is None and len(roles) == 1):
        return False
    return sum(role == OWNER for role in roles.values()) == 1
