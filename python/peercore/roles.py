"""The rules for who may change a group's members. `peercore.groups` and the ``group_messaging`` service use them.

From highest to lowest, the roles are ``"owner"``, ``"admin"``, ``"member"`` and ``"viewer"``.
"""

from __future__ import annotations

from collections.abc import Mapping

OWNER = "owner"
ADMIN = "admin"
MEMBER = "member"
VIEWER = "viewer"
ROLES = (OWNER, ADMIN, MEMBER, VIEWER)
RANK = {OWNER: 4, ADMIN: 3, MEMBER: 2, VIEWER: 1, None: 0}
"""None stands for somebody who is not in the group."""


def needed_role(old: str | None, new: str | None, *, own: bool) -> str:
    """Return the lowest role that may change a member's role from `old` to `new`.

    Parameters
    ----------
    old, new
        The role before and after the change. None stands for somebody who is not in the group.
    own
        Whether the member changes its own role. Every member may remove itself.
    """
    if own and new is None:
        return VIEWER
    return OWNER if OWNER in (old, new) else ADMIN


def leaves_no_owner(roles: Mapping[str, str], target: str, new: str | None) -> bool:
    """Return whether a change would leave a group with members but without an owner.

    Parameters
    ----------
    roles
        The role of each member before the change.
    target
        The member whose role changes.
    new
        That member's new role, or None if the member leaves the group.
    """
    if roles.get(target) != OWNER or new == OWNER or (new is None and len(roles) == 1):
        return False
    return sum(role == OWNER for role in roles.values()) == 1
