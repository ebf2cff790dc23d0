"""The `group_messaging` service: v1.2's behaviour, without its faults."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from peercore.services.group_messaging import (
    GroupManager,
    GroupMessagingService,
    GroupRole,
    MulticastRouter,
    create_group_messaging_service,
)


@pytest.fixture
async def team():
    manager, service = await create_group_messaging_service()
    group = await manager.create_group("team", "", "owner", ["viewer", "admin", "member", "owner"])
    assert await manager.add_member(group, "viewer", "viewer")
    assert await manager.add_member(group, "admin", GroupRole.ADMIN, added_by="owner")
    return manager, service, group


async def test_a_role_change_keeps_the_member_and_its_place(team):
    manager, _, group = team
    members = (await manager.get_group(group)).members
    member = members["admin"]
    assert await manager.add_member(group, "admin", GroupRole.OWNER, "owner")
    assert members["admin"] is member
    assert [each.role.value for each in members.values()] == ["owner", "viewer", "owner", "member"]
    assert await manager.get_member_groups("viewer") == [each.group_id for each in await manager.list_groups()]
    with pytest.raises(ValueError, match="boss"):
        await manager.add_member(group, "new", "boss")


async def test_a_group_cannot_ask_for_encryption_that_it_would_not_get(monkeypatch):
    manager = GroupManager()
    with pytest.raises(ValueError, match="would send plaintext"):
        await manager.create_group("board", "", "ann", is_encrypted=True)
    assert await manager.list_groups() == []
    monkeypatch.setattr("peercore.compat._process_has_v1_2", True)
    group = await manager.create_group("board", "", "ann", is_encrypted=True)
    assert (await manager.get_group(group)).is_encrypted


async def test_a_callback_that_encrypts_can_rely_on_a_flag_that_is_set_afterwards(team):
    manager, service, group = team
    (await manager.get_group(group)).is_encrypted = True
    flags = []

    async def send(member, message):
        flags.append((await manager.get_group(message["group_id"])).is_encrypted)

    assert await service.send_message(group, "owner", "hello", send_callback=send)
    assert set(flags) == {True}


async def test_what_the_rules_forbid_is_false(team):
    manager, _, group = team
    for member, role, by in [
        *[("new", "member", by) for by in ("member", "stranger", "")],
        *[("new", "owner", "admin"), ("owner", "member", "admin"), ("owner", "admin", "owner")],
        ("owner", "admin", None),
    ]:
        assert await manager.add_member(group, member, role, by) is False
    for member, by in [("owner", "admin"), ("owner", "owner"), ("viewer", "member"), ("stranger", "owner")]:
        assert await manager.remove_member(group, member, by) is False
    assert await manager.delete_group(group, "admin") is False
    assert await manager.add_member("unknown", "new") is False


@pytest.mark.parametrize("deleted", [False, True])
async def test_a_group_and_its_messages_go_when_it_is_deleted_or_empty(team, deleted):
    manager, service, group = team
    message = await service.send_message(group, "member", "x")
    for member, by in [("viewer", "viewer"), ("member", "admin"), ("admin", "owner")]:
        assert await manager.remove_member(group, member, by)
    assert await (manager.delete_group(group, "owner") if deleted else manager.remove_member(group, "owner", "owner"))
    assert (await manager.get_group(group), await service.get_message(message)) == (None, None)


@pytest.mark.parametrize("failure", [False, OSError(), asyncio.CancelledError()])
async def test_each_result_goes_to_its_own_member(team, failure):
    manager, service, group = team

    async def send(member, _):
        await manager.remove_member(group, "viewer", "owner")
        if member == "admin" and failure:
            raise failure
        return failure if member == "admin" else None

    status = await service.get_delivery_status(await service.send_message(group, "owner", "x", send_callback=send))
    assert status == {"viewer": "delivered", "admin": "failed", "member": "delivered"}


async def test_a_plain_callback_gets_the_payload_of_v1_2(team):
    _, service, group = team
    got = {}
    message_id = await service.send_message(group, "owner", [1], "data", "earlier", got.__setitem__)
    time = (await service.get_message(message_id)).timestamp.isoformat()
    assert list(got) == ["viewer", "admin", "member"]
    assert list(got["admin"].items()) == [
        *[("type", "group_message"), ("message_id", message_id), ("group_id", group), ("sender_id", "owner")],
        *[("content", [1]), ("timestamp", time), ("message_type", "data"), ("reply_to", "earlier")],
    ]


async def test_viewers_send_and_do_not_receive_only_as_v1_2(team):
    manager, service, group = team
    assert await service.send_message(group, "viewer", "x") is None
    old = GroupMessagingService(manager, compat="v1.2")
    assert await old.send_message(group, "viewer", "x")
    status = await old.get_delivery_status(await old.send_message(group, "owner", "x", send_callback=lambda *_: None))
    assert status == {"viewer": "pending", "admin": "delivered", "member": "delivered"}


async def test_a_status_only_rises_and_only_for_recipients(team):
    _, service, group = team
    message = await service.send_message(
        group, "owner", "x", send_callback=lambda member, payload: service.mark_read(payload["message_id"], member)
    )
    for member in ("admin", "stranger", "owner"):
        await service.mark_delivered(message, member)
    await service.mark_read("unknown", "admin")
    assert await service.get_delivery_status(message) == dict.fromkeys(["viewer", "admin", "member"], "read")


async def test_the_history_is_bounded_and_newest_first():
    manager = GroupManager()
    service, group = GroupMessagingService(manager, max_history=3), await manager.create_group("team", "", "owner")
    ids = [await service.send_message(group, "owner", number) for number in range(5)]
    naive = datetime.now(UTC).replace(tzinfo=None)
    for arguments, expected in [((), [4, 3, 2]), ((0,), []), ((2, naive + timedelta(1)), [4, 3])]:
        assert [each.content for each in await service.get_group_messages(group, *arguments)] == expected
    assert await service.get_group_messages(group, before=naive - timedelta(1)) == []
    assert await service.get_message(ids[0]) is None


def test_the_router_keeps_nothing_for_queries_or_former_members():
    router = MulticastRouter()
    memberships = [("a", "g"), ("b", "g"), ("a", "h")]
    for each in memberships:
        router.add_membership(*each)
    assert (router.get_common_groups("a", "b"), router.get_group_members("g")) == ({"g"}, {"a", "b"})
    for each in memberships * 2:
        router.remove_membership(*each)
    assert router.get_common_groups("x", "y") == router.get_group_members("z") == set()
    assert not any(vars(router).values())
