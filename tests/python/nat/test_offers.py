"""Offers, and which of their addresses are dialled."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from peercore.node.nat.offers import Offer, UdpOffer, read_offer, tcp_targets, udp_targets, write_offer
from peercore.node.nat.relay_client import IpPort, Observation

pytestmark = pytest.mark.integration

at = IpPort.parse
SAMPLE = json.loads((Path(__file__).parents[2] / "data/relay/offer.json").read_text())
SEEN = Observation(at("192.168.1.2:40000"), at("198.51.100.1:7500"), at("203.0.113.2:40000"), 0.025)
UDP = UdpOffer(at("203.0.113.2:7400"), at("192.168.1.2:7400"), at("198.51.100.9:50000"), bytes(range(12)))


@pytest.mark.parametrize(
    ("local", "relay", "allowed", "refused"),
    [
        (
            "192.168.1.2",
            "198.51.100.1",
            "203.0.113.2:1024",
            "203.0.113.2:22 127.0.0.1:5000 0.0.0.0:5000 169.254.0.9:5000 224.0.0.1:5000 255.255.255.255:5000 "
            "10.0.0.1:5000 172.16.0.1:5000 192.168.7.1:5000 100.64.0.1:5000 [::ffff:7f00:1]:5000 [2001:db8::1]:5000",
        ),
        ("192.168.1.2", "10.0.0.1", "10.0.1.2:5000 203.0.113.2:5000", "192.168.1.1:5000 127.0.0.1:5000"),
        ("10.0.0.2", "10.0.0.1", "10.0.0.3:5000", "10.0.0.2:5000"),
        (
            "[2001:db8:1::2]",
            "[2001:db8::1]",
            "[2001:db8:2::2]:5000",
            "[::1]:5000 [fe80::1]:5000 [fd00::1]:5000 [64:ff9b::a00:1]:5000",
        ),
    ],
)
def test_which_addresses_are_dialled(local: str, relay: str, allowed: str, refused: str) -> None:
    own = IpPort.parse(f"{local}:40000")
    seen = Observation(own, IpPort.parse(f"{relay}:7500"), own, 0.0)
    dialled = [each for each in f"{allowed} {refused}".split() if tcp_targets(Offer(IpPort.parse(each), 0), seen)]
    assert dialled == allowed.split()


@pytest.mark.parametrize(
    ("outside", "local", "is_dialled"),
    [
        ("203.0.113.2", "192.168.1.3:5000", True),
        ("203.0.113.2", "10.0.0.3:5000", True),
        ("203.0.113.2", "192.168.1.2:5000", True),
        ("203.0.113.3", "192.168.1.3:5000", False),
        ("203.0.113.2", "192.168.1.3:22", False),
        ("203.0.113.2", "127.0.0.1:5000", False),
        ("203.0.113.2", "169.254.0.9:5000", False),
        ("203.0.113.2", "0.0.0.0:5000", False),
        ("203.0.113.2", "224.0.0.1:5000", False),
    ],
)
def test_a_local_address_is_dialled_only_behind_the_same_outside_one(
    outside: str, local: str, is_dialled: bool
) -> None:
    udp = UDP._replace(local=at(local))
    offer, near = Offer(at(f"{outside}:5000"), 0, at(local), udp), [at(local)] * is_dialled
    assert tcp_targets(offer, SEEN) == [*near, offer.outside]
    assert udp_targets(udp, offer, SEEN) == ([*near, udp.outside], udp.outside, udp.turn)


@pytest.mark.parametrize("peer", ["203.0.113.2:5000", "203.0.113.3:5000"])
def test_no_other_field_leads_to_a_private_address(peer: str) -> None:
    udp = UdpOffer(at("192.168.1.1:5000"), at("127.0.0.1:5000"), at("10.0.0.1:5000"), bytes(12))
    assert udp_targets(udp, Offer(at(peer), 0, None, udp), SEEN) == ([], None, None)


def test_the_kept_sample_is_written_and_read() -> None:
    assert write_offer(SEEN, UDP) == SAMPLE
    assert read_offer(SAMPLE | {"later": 1}) == (SEEN.outside, SEEN.round_trip, SEEN.local, UDP)


def test_offers_are_checked_and_their_round_trip_is_bounded() -> None:
    good = {"address": "203.0.113.2:5000", "round_trip": 10**400}
    assert read_offer(good) == Offer(at("203.0.113.2:5000"), 1.0)
    bad: list[Any] = [None, [], {}, *(good | {"round_trip": each} for each in (-1, "1", float("nan")))]
    for each in (7, "example.org:5000", "1.2.3.4", "1.2.3.4:0", "1.2.3.4:65536", "[::%x]:1"):
        bad += [good | {key: each} for key in ("address", "local", "udp")]
        bad += [good | {"udp": SAMPLE["udp"] | {key: each}} for key in SAMPLE["udp"]]
    for offer in bad:
        with pytest.raises(ValueError, match="expected"):
            read_offer(offer)


ADDRESSES = st.builds(IpPort, st.ip_addresses(), st.integers(0, 70_000)).map(str)
FIELDS = st.dictionaries(st.sampled_from(["address", "local", "turn", "token"]), ADDRESSES | st.none())


@settings(max_examples=100)
@given(FIELDS, FIELDS)
def test_any_offer_is_refused_or_has_only_ordinary_targets(fields: Any, udp_fields: Any) -> None:
    with suppress(ValueError):
        offer = read_offer(SAMPLE | fields | {"udp": SAMPLE["udp"] | udp_fields})
        assert offer.udp is not None
        for target in tcp_targets(offer, SEEN) + udp_targets(offer.udp, offer, SEEN).direct:
            assert target.port >= 1024
            assert not target.ip.is_loopback
