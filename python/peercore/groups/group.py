"""The public interface of one group. `Group` validates arguments and delegates the work to its `Session`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from peercore import cbor
from peercore.base import clock
from peercore.base.options import check_choice, read_duration
from peercore.groups.errors import InvalidToken, NotAMember
from peercore.groups.invitation import read_token, write_token
from peercore.groups.sending import MAX_MESSAGE_BYTES, Receipt
from peercore.groups.session import Session
from peercore.identity import check_peer_id
from peercore.members import Members
from peercore.node import Protocol
from peercore.node.errors import MessageTooLarge
from peercore.roles import MEMBER, ROLES


async def plain_peer_id(member: str, listed: Collection[str] = ()) -> str:
    """Validate and return a peer id. Raises TypeError or ValueError.

    This is the default resolver. A mesh supplies one that also accepts names, and only that one uses `listed`.
    """
    check_peer_id(member)
    return member


@dataclass(frozen=True, slots=True)
class GroupMessage:
    """The message that the handler of `Groups.on_message` receives. ``sender`` is the peer id of its signer."""

    group_id: str
    sender: str
    payload: Any = field(repr=False)  # keep it out of logs


class Group:
    """A group of which this node is, or was, a member. `Groups.create`, `Groups.join` and `Groups.get` return it.

    A method that changes the group returns when the change is on disk and the reachable members have it, or after two
    seconds. If the method raises `GroupError`, the change has not happened, unless this member was removed from its
    mesh during that wait.

    The methods raise `NotAMember` once this node has left or was removed. They raise `NodeClosed` while `Groups` is not
    running, and `NotPermitted` while this member is removed from its mesh.
    """

    def __init__(
        self,
        protocol: Protocol,
        session: Session,
        peer_id_of: Callable[[str, Collection[str]], Awaitable[str]] = plain_peer_id,
    ) -> None:
        self._peer_id_of = peer_id_of
        self._check_loop = protocol.node._runtime.check_loop
        self._members = Members.of(protocol.node)
        self._session = session
        self._replica = session.replica

    @property
    def id(self) -> str:
        """The group's id of 64 hexadecimal digits, which is the same for every member."""
        return self._replica.history.id.hex()

    @property
    def name(self) -> str:
        """The name that the group's creator gave it. Names need not be unique."""
        return self._replica.history.name

    @property
    def members(self) -> dict[str, str]:
        """A new dict from each member's peer id to its role, this node included.

        The roles are ``"owner"``, ``"admin"``, ``"member"`` and ``"viewer"``.
        """
        return dict(self._replica.roles)

    async def add(self, peer_id: str, role: str = MEMBER) -> None:
        """Add a peer to the group, or change a member's role. The peer need not be running.

        In a mesh, `peer_id` may also be a member's name.

        Raises
        ------
        NotPermitted
            Only owners and admins may change the members. Only owners may give or take the role ``"owner"``, and the
            last owner must keep it.
        ValueError
            The peer id or the role is invalid.
        UnknownPeer
            The mesh has no member of that name.
        """
        self._check_loop()
        await self._session.change(await self._peer_id_of(peer_id, ()), _role_of(role))

    async def remove(self, peer_id: str) -> None:
        """Remove a member and change the group's keys. Messages that are pending for that member fail.

        In a mesh, `peer_id` may also be a name, even that of a member that was removed from the mesh. The method raises
        the same errors as `add`, and `NotAMember` if the peer is not in the group.
        """
        self._check_loop()
        removed = await self._peer_id_of(peer_id, self._replica.roles)

        def check() -> None:
            if removed not in self._replica.roles:
                raise NotAMember(f"{peer_id} is not a member of the group")

        await self._session.change(removed, None, check=check)

    async def leave(self) -> None:
        """Leave the group. Messages that this node has sent before are still delivered.

        Raises
        ------
        NotPermitted
            This node is the last owner, and other members remain.
        """
        await self.remove(self._replica.me)

    def invite(self, *, role: str = MEMBER, ttl: float | timedelta = 86_400.0) -> str:
        """Return a token with which other nodes can call `Groups.join`. Keep the token secret.

        The token admits any number of nodes, but only while this node runs. It becomes invalid when it expires or is
        revoked. It also becomes invalid when this node, or a member that joined with the token, is removed or demoted.

        Parameters
        ----------
        role
            The role that the new members get.
        ttl
            The seconds or timedelta until the token expires.

        Raises
        ------
        NotPermitted
            This node may not add members with that role.
        """
        role = _role_of(role)
        expires = clock.wall() + read_duration("ttl", ttl)
        self._session.check_member()
        history = self._replica.history
        history.view.check(self._replica.me, "that joins", role)  # the placeholder target appears only in the error
        return write_token(self._replica.identity, history, role, expires, self._members.own_addresses())

    async def revoke(self, token: str) -> None:
        """Make a token invalid, whichever member has made it. Members that have joined with the token stay.

        Raises
        ------
        NotPermitted
            This node is neither an owner nor an admin.
        InvalidToken
            The token is damaged, or belongs to another group.
        """
        self._check_loop()
        invitation = read_token(token)
        if invitation.group != self._replica.history.id:
            raise InvalidToken(f"the token does not belong to the group {self.name!r}")
        await self._session.change(invitation.id.hex(), None)

    async def send(self, payload: Any) -> Receipt:
        """Send a message to all other members, and return its `Receipt`.

        If `Groups` has a directory, the call returns when the message is on disk. Without a directory it returns at
        once, so wait for the receipt before the program ends. A cancelled call may still send the message.

        Raises
        ------
        NotPermitted
            This node is a viewer.
        BacklogFull
            The backlog is full, and no member has taken a message for ten seconds.
        MessageTooLarge, TypeError, ValueError
            The payload is larger than 256 MiB, or `peercore.cbor` cannot encode it.
        """
        self._check_loop()
        message = cbor.encode(payload)
        if len(message) > MAX_MESSAGE_BYTES:
            raise MessageTooLarge(
                f"a group message may have at most {MAX_MESSAGE_BYTES} bytes, not {len(message)}: split it"
            )
        return await self._session.send(message)

    def __repr__(self) -> str:
        return f"<Group {self.name!r} {self.id[:16]}… with {len(self._replica.roles)} members>"


def _role_of(role: Any) -> str:
    return check_choice("role", str(getattr(role, "value", role)), ROLES)  # the service's GroupRole works too
