"""Onion cards, and the relays that a node chooses."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from clock_warnings import forget_clock_warnings
from node_pairs import identity

from peercore.node.errors import TooFewRelays, UnknownPeer
from peercore.onion import directory as directory_module
from peercore.onion.cards import PREFIX, RELAY, Card, write_card
from peercore.onion.directory import Directory
from peercore.services.distributed_registry import DistributedRegistry

pytestmark = pytest.mark.integration

NOW = 1_000_000.0
OWN, TARGET = identity(100).peer_id, identity(101).peer_id


def card_text(number: int, **changes: Any) -> str:
    """The card of a relay with a host of its own."""
    given = {
        "address": f"tcp://10.0.0.{number}:7500",
        "key": (7, b"k" * 32),
        "is_relay": True,
        "expires": int(NOW) + 60,
    }
    return write_card(identity(number), **{**given, **changes})


def filled(count: int, **changes: Any) -> Directory:
    """A directory that knows so many relays."""
    known = Directory(OWN, lambda: NOW, random.Random(1))
    for number in range(1, count + 1):
        known.learn(Card.read(card_text(number, **changes)))
    return known


def test_a_card_says_what_was_written() -> None:
    text = card_text(3)
    assert Card.read(text) == Card(identity(3).peer_id, "tcp://10.0.0.3:7500", 7, b"k" * 32, True, int(NOW) + 60)
    longest_in_a_registry = "tcp://[2001:0db8:85a3:0000:0000:8a2e:0370:7334]:65535"
    assert len(card_text(3, address=longest_in_a_registry)) <= 256
    assert Card.read(card_text(3, address="unix:///tmp/ä")).address == "unix:///tmp/ä"
    with pytest.raises(ValueError, match="at most 255 bytes, not 300"):
        card_text(3, address="x" * 300)


@pytest.mark.parametrize(
    "spoil",
    [
        lambda text: "",
        lambda text: PREFIX,
        lambda text: text.removeprefix(PREFIX),
        lambda text: text[:-30],
        lambda text: text + "!",
        lambda text: text + "ä",
        lambda text: PREFIX + "A" * 2000,
        lambda text: text[:60] + ("A" if text[60] != "A" else "B") + text[61:],
    ],
)
def test_what_was_not_signed_so_is_refused(spoil: Callable[[str], str]) -> None:
    with pytest.raises(ValueError, match=r"not an onion card|signature of the onion card"):
        Card.read(spoil(card_text(3)))


@pytest.mark.parametrize("first", [b"\0", b"\1"])
def test_a_relay_whose_key_is_none_is_not_taken(first: bytes) -> None:
    with pytest.raises(ValueError, match=r"the onion key of .* is invalid"):
        Card.read(card_text(3, key=(7, first + bytes(31))))


def test_the_latest_card_of_a_node_counts() -> None:
    known = filled(1)
    known.learn(Card.read(card_text(1, expires=int(NOW) + 90, key=(8, b"n" * 32))))
    known.learn(Card.read(card_text(1)))
    assert known.find(identity(1).peer_id).key_number == 8


async def test_a_node_that_listens_everywhere_is_where_its_entry_says() -> None:
    known = filled(0)
    known.registry = registry = DistributedRegistry("a")
    card = card_text(1, address="tcp://0.0.0.0:7500")
    await registry.register_local(identity(1).peer_id, "name", "tcp://10.0.1.1:7500", [card])
    assert known.find(identity(1).peer_id).address == "tcp://10.0.1.1:7500"


def test_unknown_and_expired_ones_are_named() -> None:
    known = filled(1, expires=int(NOW))
    with pytest.raises(UnknownPeer, match="expired"):
        known.find(identity(1).peer_id)
    with pytest.raises(UnknownPeer, match="no onion key"):
        known.find(identity(2).peer_id)
    with pytest.raises(TooFewRelays, match="2 relays are needed, 0 are known"):
        known.choose(2, without={TARGET})


def test_every_relay_is_as_likely_and_none_comes_twice() -> None:
    known, times = filled(6), dict.fromkeys((identity(number).peer_id for number in range(1, 7)), 0)
    for _ in range(3000):
        path = [card.peer_id for card in known.choose(3, without={TARGET})]
        assert len(set(path)) == 3
        for peer_id in path:
            times[peer_id] += 1
    assert all(1350 < count < 1650 for count in times.values())


def test_among_many_relays_a_few_are_looked_at() -> None:
    class Counted(random.Random):
        draws = 0

        def random(self) -> float:
            self.draws += 1
            return super().random()

    known = Directory(OWN, lambda: NOW, draw := Counted())
    for number in range(5000):
        place = f"tcp://10.{number % 250}.{number // 250}.1:1"
        known.learn(Card(f"{number:064x}", place, 0, b"k" * 32, True, int(NOW) + 60))
    for _ in range(10):
        assert len(known.choose(3, without=())) == 3
    assert draw.draws < 100


def test_relays_in_doubt_are_taken_last() -> None:
    known, ids = filled(4), [identity(number).peer_id for number in range(1, 5)]
    for _ in range(20):
        assert {card.peer_id for card in known.choose(2, (), suspected=ids[:2])} == set(ids[2:])
        assert set(ids[1:]) <= {card.peer_id for card in known.choose(4, (), suspected=ids[:1])}


def test_neither_end_is_chosen() -> None:
    known = filled(3)
    known.learn(Card.read(write_card(identity(100), "tcp://10.0.0.9:1", (0, b"k" * 32), True, int(NOW) + 9)))
    assert {card.peer_id for card in known.choose(2, without={identity(2).peer_id})} == {
        identity(1).peer_id,
        identity(3).peer_id,
    }
    with pytest.raises(TooFewRelays, match="3 relays are needed, 2 are known"):
        known.choose(3, without={identity(2).peer_id})


def test_hosts_differ_where_they_can() -> None:
    known = filled(2)
    for number in range(3, 20):
        known.learn(Card.read(card_text(number, address=f"tcp://10.0.0.1:{number}")))
    for _ in range(50):
        assert {card.address.split(":")[1] for card in known.choose(2, without=())} == {"//10.0.0.1", "//10.0.0.2"}
        assert len(known.choose(3, without=())) == 3


@pytest.mark.parametrize(("near", "far"), [("10.0.{}.1", "10.1.0.1"), ("[2001:db8:{}::1]", "[2001:db9::1]")])
def test_networks_differ_where_they_can(near: str, far: str) -> None:
    known = filled(0)
    for number in range(1, 10):
        known.learn(Card.read(card_text(number, address=f"tcp://{near.format(number)}:1")))
    known.learn(Card.read(card_text(10, address=f"tcp://{far}:1")))
    for _ in range(50):
        assert identity(10).peer_id in {card.peer_id for card in known.choose(2, without=())}
    doubted = [identity(10).peer_id]
    assert identity(10).peer_id not in {card.peer_id for card in known.choose(9, without=(), suspected=doubted)}


def test_operators_differ_where_they_can() -> None:
    known = filled(0)
    for number in range(1, 10):
        card = Card.read(card_text(number, address=f"tcp://10.{number}.0.1:1"))
        known.learn(card, operator="many" if number < 8 else "")
        known.learn(card)  # which says nothing new of that
    for _ in range(50):
        assert {identity(8).peer_id, identity(9).peer_id} < {card.peer_id for card in known.choose(3, without=())}
    assert len(known.choose(5, without=())) == 5


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ([], "1 to 5 relays, not 0"),
        ([str(number) for number in range(6)], "1 to 5 relays, not 6"),
        ([identity(1).peer_id] * 2, "must not repeat a relay"),
        ([identity(1).peer_id, TARGET], "or include its destination"),
        ([OWN], "or this node"),
        ([identity(3).peer_id], "does not forward"),
        ([identity(4).peer_id], "no onion key"),
    ],
)
def test_a_path_that_cannot_be_is_refused(path: list[str], text: str) -> None:
    known = filled(2)
    known.learn(Card.read(card_text(3, is_relay=False)))
    with pytest.raises((ValueError, UnknownPeer), match=text):
        known.given(path, without=TARGET)


async def test_a_registry_tells_who_there_is() -> None:
    known = filled(0)
    known.registry = registry = DistributedRegistry("a")

    async def enter(number: int, *capabilities: str) -> None:
        await registry.register_local(identity(number).peer_id, "name", f"tcp://10.0.1.{number}:1", list(capabilities))

    await enter(1, RELAY, card_text(1, address=""))
    await enter(2, RELAY, card_text(3))  # somebody else's
    await enter(4, RELAY, PREFIX + "nonsense")
    await enter(5, card_text(5, is_relay=False))
    assert [card.address for card in known.choose(1, without=())] == ["tcp://10.0.1.1:1"]
    assert known.find(identity(5).peer_id).address == "tcp://10.0.0.5:7500"
    with pytest.raises(TooFewRelays):
        known.choose(2, without=())
    await enter(6, RELAY, card_text(6))
    assert len(known.choose(2, without=())) == 2


async def test_many_new_relays_are_read_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory_module, "_MAX_REFRESH_S", -1.0)
    now = [NOW]
    known = Directory(OWN, lambda: now[0])
    known.registry = registry = DistributedRegistry("a")
    for number in range(1, 6):
        await registry.register_local(identity(number).peer_id, "name", "tcp://a:1", [RELAY, card_text(number)])
    for count in range(1, 6):
        known.choose(1, without=())
        assert len(known._cards) == count
        now[0] += directory_module._REFRESH_AFTER_S


@pytest.mark.parametrize(
    ("address", "trusted", "kept"),
    [
        ("relay://10.0.0.1:1", False, True),
        ("unix:///run/docker.sock", False, False),
        ("unix:///run/docker.sock", True, True),
        ("http://10.0.0.1/", False, False),
        ("http://10.0.0.1/", True, False),
        ("tcp://nowhere", False, False),
        ("relay://10.0.0.1:1:2", True, False),
    ],
)
def test_a_card_sends_nobody_where_only_this_machine_can_go(address: str, trusted: bool, kept: bool) -> None:
    known = filled(0)
    known.learn(Card.read(card_text(1, address=address)), trusted=trusted)
    assert known.find(identity(1).peer_id).address == (address if kept else "")


def test_cards_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory_module, "MAX_CARDS", 3)
    known = filled(3)
    with pytest.raises(ValueError, match="3 onion cards are known already"):
        known.learn(Card.read(card_text(4)))
    expired = Card.read(card_text(1))
    known._cards[expired.peer_id] = replace(expired, expires=0)
    known.learn(Card.read(card_text(4)))
    assert len(known.choose(3, without=())) == 3


def test_a_relay_is_drawn_by_its_weight() -> None:
    known = filled(10)
    heavy = identity(1).peer_id
    times = Counter(known.choose(3, {TARGET}, weights={heavy: 4.0})[0].peer_id for _ in range(2000))
    others = (2000 - times[heavy]) / 9
    assert 3 < times[heavy] / others < 5


def test_a_card_is_good_for_two_hours_at_most(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    forget_clock_warnings(monkeypatch)
    known = filled(0)
    with pytest.raises(ValueError, match="claims to be valid for more than two hours"):
        known.learn(Card.read(card_text(1, expires=int(NOW) + 86_400)))
    known.learn(Card.read(card_text(1, expires=int(NOW) + 7_300)))  # its clock is ahead
    assert caplog.text.count("is about 79200 s ahead") == len(caplog.records) == 1


async def test_a_registry_has_a_nodes_last_word() -> None:
    registry, known = DistributedRegistry("somebody"), filled(1)
    known.registry = registry
    # The node has restarted, and its clock was set back meanwhile.
    now = card_text(1, key=(8, b"n" * 32), expires=int(NOW) + 30)
    await registry.register_local(identity(1).peer_id, "name", "tcp://10.0.0.1:7500", [RELAY, now])
    assert known.find(identity(1).peer_id).key == b"n" * 32
