"""Many absent members stay listed and retried, and cost a tick nothing."""

import pytest
from waiting import until

from peercore import Identity, Node
from peercore.members import Members, records
from peercore.members.joiner import Joiner


def record(key, version=1):
    return records.sign(key, 1, version, bytes(8), [f"memory://{key.peer_id[:16]}"], {"test": version}).signed


@pytest.fixture
def keys():
    return [Identity.create() for _ in range(80)]


@pytest.fixture
def unwanted():
    return set()


@pytest.fixture
async def members(keys, unwanted):
    async with Node(Identity.create(), None) as node:
        members = Members.of(node)
        members.set_section("test", 0)
        members.keep(lambda peer_id: peer_id not in unwanted)
        for key in keys:
            members.remember(record(key), has_left=True)
        yield members


async def test_a_shelved_member_is_listed_and_takes_only_a_newer_record(members, keys):
    key = keys[-1]
    assert members._driver.core.find(key.peer_id) is None
    assert members.remember(record(key, 0)).sections == {"test": 1}
    assert members.get(key.peer_id).status == "left"
    assert members.remember(record(key, 2)).sections == {"test": 2}


async def test_the_decider_hands_over_a_member_that_has_left(members, keys):
    driver, peer_id = members._driver, keys[0].peer_id
    assert not driver.keeps(peer_id)
    driver.decider().expel(peer_id)  # as the decider then does
    driver.flush()
    assert (members.get(peer_id).status, members.get(peer_id).is_forgotten) == ("left", False)


async def test_a_shelved_member_is_forgotten_when_expelled_or_no_longer_kept(members, keys, unwanted):
    members.expel(keys[-1].peer_id)
    assert members.get(keys[-1].peer_id) is None
    unwanted.add(keys[-2].peer_id)
    for _ in range(2):
        members._driver._refresh()
    assert members.get(keys[-2].peer_id) is None
    assert len(members.all()) == len(keys) - 2


async def test_a_shelved_member_that_is_back_is_found(members, keys):
    entry = members.get((key := keys[64]).peer_id)
    assert members._driver.core.find(key.peer_id) is None
    async with Node(key, entry.addresses[0]) as node:
        Members.of(node).set_section("test", 0)
        await until(lambda: entry.status == "alive")


async def test_a_tick_looks_at_few_and_greets_the_dead_before_those_that_have_left(members, keys, monkeypatch):
    asked, greeted, is_due, greet = [], [], Joiner._is_due, Joiner._greet
    monkeypatch.setattr(Joiner, "_is_due", lambda *given: asked.append(given[1]) or is_due(*given))
    monkeypatch.setattr(Joiner, "_greet", lambda *given: greeted.append(given[1]) or greet(*given))
    dead = members.remember(record(Identity.create()))
    members._driver.joiner.tick()
    assert greeted[0] == dead.peer_id
    assert len(set(asked)) < len(keys) / 2
    for _ in range(10):
        members._driver.joiner.tick()
    assert [each.attempts > 0 for each in members._driver.joiner._absent.candidates.values()] == [True] * 81
