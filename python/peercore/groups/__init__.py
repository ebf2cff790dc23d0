"""Groups of nodes with roles and end-to-end encryption: `Groups` is the protocol, and `Group` is one group.

docs/advanced/groups.md shows how to use them.
"""

# `changes`, `checkpoint` and `history` (the member list), `sending`, `receiving`, `copies` and `replica` (one member's
# state of a group) know no socket, clock or file. `saving` and `store` keep replicas, `presence` knows where members
# are, `channel` and `delivery` reach them, `session` and `handling` drive one group, and `protocol` runs them all.
# Imports point one way. A part gets the objects and functions that it uses, and never the part that has made it.

from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.base import submodules
from peercore.groups.errors import BacklogFull, GroupError, InvalidToken, NotAMember, NotPermitted

if TYPE_CHECKING:
    from peercore.groups.group import Group, GroupMessage
    from peercore.groups.protocol import Groups
    from peercore.groups.sending import Receipt

__all__ = [
    "BacklogFull",
    "Group",
    "GroupError",
    "GroupMessage",
    "Groups",
    "InvalidToken",
    "NotAMember",
    "NotPermitted",
    "Receipt",
]
# These are imported on first use, since the mesh's commands need only the errors.
_MODULES = {"Group": "group", "GroupMessage": "group", "Groups": "protocol", "Receipt": "sending"}
__dir__ = partial(submodules.names, __name__)


def __getattr__(name: str) -> Any:
    module = submodules.load(__name__, _MODULES.get(name, name))
    return getattr(module, name) if name in _MODULES else module
