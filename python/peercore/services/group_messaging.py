"""v1.2's `services.group_messaging`: groups within one process, whose messages your callback delivers.

This module encrypts nothing, because a v1.2 receiver could not decrypt it. `peercore.groups` has encrypted groups
across nodes, with the same roles and rules.
"""

from __future__ import annotations

import asyncio
import inspect
import weakref
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from typing import Any

from peercore.base.logs import get_logger
from peercore.base.options import check_int
from peercore.compat import check_compat
from peercore.roles import RANK, leaves_no_owner, needed_role

__all__ = [
    "Group",
    "GroupManager",
    "GroupMember",
    "GroupMessage",
    "GroupMessagingService",
    "GroupRole",
    "MessageDeliveryStatus",
    "MulticastRouter",
    "create_group_messaging_service",
    "logger",
]

logger = get_logger("services.group_messaging")

SendCallback = Callable[[str, dict[str, Any]], Any]


class GroupRole(Enum):
    """The role of a group's member.

    Owners and admins may add and remove members. Only an owner may add or remove an owner. Viewers receive messages,
    but may not send any.
    """

    OWNER = "owner"
    ADMIN = "admin"
    MEMBER = "member"
    VIEWER = "viewer"


class MessageDeliveryStatus(Enum):
    """The state of a message for one recipient.

    The state changes only in this order: ``PENDING``, ``FAILED``, ``DELIVERED``, ``READ``. It may skip steps.
    """

    PENDING = "pending"
    DELIVERED = "delivered"
    READ = "read"
    FAILED = "failed"


_PROGRESS = [MessageDeliveryStatus[name] for name in ("PENDING", "FAILED", "DELIVERED", "READ")]


@dataclass
class GroupMember:
    """One entity in a group."""

    entity_id: str
    role: GroupRole
    joined_at: datetime
    last_seen: datetime | None = None
    metadata: dict[str, Any] = field(default_factory=dict)


@dataclass
class Group:
    """A group and its members. If you change the dict ``members``, the change applies at once."""

    group_id: str
    name: str
    description: str
    created_by: str
    created_at: datetime
    members: dict[str, GroupMember] = field(default_factory=dict)
    settings: dict[str, Any] = field(default_factory=dict)
    is_encrypted: bool = False
    encryption_key_id: str | None = None


@dataclass
class GroupMessage:
    """A message, with its status for each member that it was addressed to."""

    message_id: str
    group_id: str
    sender_id: str
    content: Any
    timestamp: datetime
    message_type: str = "text"
    reply_to: str | None = None
    delivery_status: dict[str, MessageDeliveryStatus] = field(default_factory=dict)


_services: weakref.WeakValueDictionary[int, GroupMessagingService] = weakref.WeakValueDictionary()
"""All live services, so that deleting a group can also delete its messages from them.

A manager has no reference to its services, so that it can be copied and pickled.
"""


class GroupManager:
    """Keeps groups and their members.

    If a group is unknown or a change is not allowed, the methods return False or None instead of raising an exception.
    """

    def __init__(self) -> None:
        self._groups: dict[str, Group] = {}
        self._lock = asyncio.Lock()

    async def create_group(
        self,
        name: str,
        description: str,
        created_by: str,
        initial_members: Iterable[str] | None = None,
        is_encrypted: bool = False,
    ) -> str:
        """Create a group with `created_by` as its owner, and return its id.

        Raises
        ------
        ValueError
            `is_encrypted` is set, and the process is not in compatibility mode. If your callback encrypts, set the
            attribute ``is_encrypted`` of the group afterwards.
        """
        if is_encrypted and not check_compat(None):
            raise ValueError(
                "is_encrypted=True would send plaintext: use peercore.groups, or encrypt in your send_callback and set "
                "is_encrypted on the group afterwards"
            )
        now = datetime.now(UTC)
        members = {created_by: GroupMember(created_by, GroupRole.OWNER, now)}
        for member_id in initial_members or ():
            members.setdefault(member_id, GroupMember(member_id, GroupRole.MEMBER, now))
        group = Group(_new_id(), name, description, created_by, now, members, is_encrypted=is_encrypted)
        async with self._lock:
            self._groups[group.group_id] = group
        return group.group_id

    async def delete_group(self, group_id: str, deleted_by: str) -> bool:
        """Delete a group and its messages, and return whether that was done. `deleted_by` must be an owner."""
        async with self._lock:
            group = self._groups.get(group_id)
            if group is None or _role_in(group, deleted_by) != GroupRole.OWNER.value:
                return False
            self._end(group_id)
            return True

    async def add_member(
        self, group_id: str, member_id: str, role: GroupRole | str = GroupRole.MEMBER, added_by: str | None = None
    ) -> bool:
        """Add a member, or change the role of an existing member. Return whether the change was made.

        The last owner of a group cannot be given another role.

        Parameters
        ----------
        added_by
            The member who makes the change, and whose role must allow it. None skips that check, and is meant for
            trusted local calls. Never pass None for a request that came over the network.

        Raises
        ------
        ValueError
            `role` is neither a `GroupRole` nor the value of one.
        """
        role = GroupRole(role)
        async with self._lock:
            group = self._groups.get(group_id)
            if group is None or _takes_last_owner(group, member_id, role.value):
                return False
            if added_by is not None and not _may_change(group, added_by, member_id, role.value):
                return False
            group.members.setdefault(member_id, GroupMember(member_id, role, datetime.now(UTC))).role = role
            return True

    async def remove_member(self, group_id: str, member_id: str, removed_by: str) -> bool:
        """Remove a member, and return whether that was done.

        `removed_by` must be that member, or have a role that allows the removal. The last owner cannot be removed while
        the group has other members. Removing the last member deletes the group.
        """
        async with self._lock:
            group = self._groups.get(group_id)
            if group is None or member_id not in group.members:
                return False
            if not _may_change(group, removed_by, member_id, None) or _takes_last_owner(group, member_id, None):
                return False
            del group.members[member_id]
            if not group.members:
                self._end(group_id)
            return True

    async def get_group(self, group_id: str) -> Group | None:
        """Return the stored group itself, not a copy. An unknown id gives None."""
        return self._groups.get(group_id)

    async def get_member_groups(self, entity_id: str) -> list[str]:
        """Return the ids of an entity's groups, in the order of their creation."""
        return [group_id for group_id, group in self._groups.items() if entity_id in group.members]

    async def list_groups(self) -> list[Group]:
        """Return all groups, in the order of their creation."""
        return list(self._groups.values())

    def _end(self, group_id: str) -> None:
        """Delete a group, and its messages in every service that uses this manager."""
        del self._groups[group_id]
        for reference in _services.valuerefs():  # a copy, since other threads may add to it
            if (service := reference()) is not None and service._group_manager is self:
                service._forget(group_id)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} with {len(self._groups)} groups>"


def _new_id() -> str:
    import uuid  # slow to import

    return str(uuid.uuid4())


def _role_in(group: Group, entity_id: str) -> str | None:
    member = group.members.get(entity_id)
    return None if member is None else GroupRole(member.role).value  # a caller may have assigned the text


def _may_change(group: Group, author: str, target: str, role: str | None) -> bool:
    """Return whether `author` may give `target` this role. A role of None removes the member."""
    return RANK[_role_in(group, author)] >= RANK[needed_role(_role_in(group, target), role, own=author == target)]


def _takes_last_owner(group: Group, target: str, role: str | None) -> bool:
    if _role_in(group, target) != GroupRole.OWNER.value:  # spares the walk over all members
        return False
    return leaves_no_owner({each: GroupRole(member.role).value for each, member in group.members.items()}, target, role)


class GroupMessagingService:
    """Sends messages to the groups of a `GroupManager`, and keeps the messages with their delivery status.

    Parameters
    ----------
    max_history
        How many messages the service keeps for each group. Beyond that, it drops the oldest.
    compat
        ``"v1.2"`` selects v1.2's behaviour. Viewers may then send messages, and receive none.
    """

    def __init__(self, group_manager: GroupManager, *, max_history: int = 10_000, compat: str | None = None) -> None:
        self._group_manager = group_manager
        self._messages: dict[str, GroupMessage] = {}
        self._group_messages: dict[str, list[str]] = {}
        self._lock = asyncio.Lock()
        self._max_history = check_int("max_history", max_history)
        self._viewers_send = check_compat(compat)
        _services[id(self)] = self

    async def send_message(
        self,
        group_id: str,
        sender_id: str,
        content: Any,
        message_type: str = "text",
        reply_to: str | None = None,
        send_callback: SendCallback | None = None,
    ) -> str | None:
        """Store a message, and deliver it to the group's other members through `send_callback`.

        Parameters
        ----------
        send_callback
            A sync or async function that is called as ``send_callback(member_id, payload)``, for all recipients
            concurrently. An exception or the result False marks the delivery as failed. Any other result marks it as
            delivered. The method returns when all calls have ended. Without a callback, the message is only stored.

        Returns
        -------
        str or None
            The message's id. The result is None if the group is unknown, or if the sender is a viewer or is not a
            member.
        """
        group = await self._group_manager.get_group(group_id)
        if group is None:
            self._forget(group_id)
            return None
        role = _role_in(group, sender_id)
        if role is None or (role == GroupRole.VIEWER.value and not self._viewers_send):
            return None
        status = {member_id: MessageDeliveryStatus.PENDING for member_id in group.members if member_id != sender_id}
        now = datetime.now(UTC)
        message = GroupMessage(_new_id(), group_id, sender_id, content, now, message_type, reply_to, status)
        async with self._lock:
            self._messages[message.message_id] = message
            history = self._group_messages.setdefault(group_id, [])
            history.append(message.message_id)
            if len(history) > self._max_history:
                self._messages.pop(history.pop(0), None)
        if send_callback is not None:
            await self._fan_out_message(message, group, send_callback)
        return message.message_id

    async def _fan_out_message(self, message: GroupMessage, group: Group, send_callback: SendCallback) -> None:
        recipients = list(message.delivery_status)
        if self._viewers_send:
            recipients = [each for each in recipients if _role_in(group, each) != GroupRole.VIEWER.value]

        async def deliver(member_id: str) -> None:
            status = MessageDeliveryStatus.FAILED
            try:
                if await self._deliver_to_member(member_id, message, send_callback) is not False:
                    status = MessageDeliveryStatus.DELIVERED
            except Exception as error:
                text = "Group message %s did not reach %s: %s"
                logger.warning(text, message.message_id, member_id, error, extra={"message_id": message.message_id})
            finally:
                _raise_status(message, member_id, status)

        await asyncio.gather(*map(deliver, recipients), return_exceptions=True)

    async def _deliver_to_member(self, member_id: str, message: GroupMessage, send_callback: SendCallback) -> Any:
        payload = {
            "type": "group_message",
            "message_id": message.message_id,
            "group_id": message.group_id,
            "sender_id": message.sender_id,
            "content": message.content,
            "timestamp": message.timestamp.isoformat(),
            "message_type": message.message_type,
        }
        if message.reply_to is not None:
            payload["reply_to"] = message.reply_to
        result = send_callback(member_id, payload)
        return await result if inspect.isawaitable(result) else result

    async def mark_delivered(self, message_id: str, member_id: str) -> None:
        """Record that a recipient has a message. Unknown messages and recipients are ignored."""
        _raise_status(self._messages.get(message_id), member_id, MessageDeliveryStatus.DELIVERED)

    async def mark_read(self, message_id: str, member_id: str) -> None:
        """Record that a recipient has read a message. Unknown messages and recipients are ignored."""
        _raise_status(self._messages.get(message_id), member_id, MessageDeliveryStatus.READ)

    async def get_message(self, message_id: str) -> GroupMessage | None:
        """Return the stored message itself, not a copy. An unknown id gives None."""
        return self._messages.get(message_id)

    async def get_group_messages(
        self, group_id: str, limit: int = 50, before: datetime | None = None
    ) -> list[GroupMessage]:
        """Return up to `limit` messages of a group, newest first.

        With `before`, the list has only messages from before that time. A time without a time zone is taken as UTC.
        """
        if before is not None and before.utcoffset() is None:
            before = before.replace(tzinfo=UTC)
        found: list[GroupMessage] = []
        for message_id in reversed(self._group_messages.get(group_id, ())):
            if len(found) >= limit:
                break
            message = self._messages.get(message_id)
            if message is not None and (before is None or message.timestamp < before):
                found.append(message)
        return found

    async def get_delivery_status(self, message_id: str) -> dict[str, str] | None:
        """Return a dict from each recipient to its delivery status, or None if the message is unknown.

        A status is ``"pending"``, ``"failed"``, ``"delivered"`` or ``"read"``.
        """
        if (message := self._messages.get(message_id)) is None:
            return None
        return {member_id: status.value for member_id, status in message.delivery_status.items()}

    def _forget(self, group_id: str) -> None:
        for message_id in self._group_messages.pop(group_id, ()):
            self._messages.pop(message_id, None)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} with {len(self._messages)} messages>"


def _raise_status(message: GroupMessage | None, member_id: str, status: MessageDeliveryStatus) -> None:
    """Advance a recipient's delivery status. It never moves backwards in `_PROGRESS`."""
    if message is not None and member_id in message.delivery_status:
        message.delivery_status[member_id] = max(message.delivery_status[member_id], status, key=_PROGRESS.index)


class MulticastRouter:
    """An index of which entities are in which groups. It sends nothing, and is independent of any `GroupManager`."""

    def __init__(self) -> None:
        self._entity_groups: dict[str, set[str]] = {}
        self._group_entities: dict[str, set[str]] = {}

    def add_membership(self, entity_id: str, group_id: str) -> None:
        """Record that an entity is in a group."""
        self._entity_groups.setdefault(entity_id, set()).add(group_id)
        self._group_entities.setdefault(group_id, set()).add(entity_id)

    def remove_membership(self, entity_id: str, group_id: str) -> None:
        """Forget that an entity is in a group. An unknown membership is ignored."""
        for index, key, value in (
            (self._entity_groups, entity_id, group_id),
            (self._group_entities, group_id, entity_id),
        ):
            index.get(key, set()).discard(value)
            if not index.get(key):
                index.pop(key, None)

    def get_common_groups(self, entity1: str, entity2: str) -> set[str]:
        """Return a new set with the ids of the groups that both entities are in."""
        return self._entity_groups.get(entity1, set()) & self._entity_groups.get(entity2, set())

    def get_group_members(self, group_id: str) -> set[str]:
        """Return a new set of a group's entities."""
        return set(self._group_entities.get(group_id, ()))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} with {len(self._group_entities)} groups>"


async def create_group_messaging_service() -> tuple[GroupManager, GroupMessagingService]:
    """Return a new `GroupManager`, and a `GroupMessagingService` for it."""
    manager = GroupManager()
    return manager, GroupMessagingService(manager)
