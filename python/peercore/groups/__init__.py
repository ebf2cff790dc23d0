"""Groups of nodes with roles and end-to-end encryption: `Groups` is the protocol, `Group` one group.

`history` (the member list), `sending`, `receiving` and `replica` (one member's copy of a group) know no socket, clock
or file. `store` keeps replicas, `channel` reaches members, and `protocol` runs it all on a node.
"""

from peercore.groups.errors import BacklogFull, GroupError, InvalidToken, NotAMember, NotPermitted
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
