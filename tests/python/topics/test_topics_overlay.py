"""The overlay in virtual time."""

import contextlib
from collections import Counter
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from benchmarks.topics.simulation import Network, survivors_of_a_failure
from peercore import Identity, cbor
from peercore.topics import broadcast, channel, wire
from peercore.topics.retained import Retained

pytestmark = pytest.mark.integration

SAMPLE = Path(__file__).parents[2] / "data/topics/frames_v2.cbor"
GONE_SAMPLE = SAMPLE.with_name("gone_v2.cbor")
SAMPLE_PEER = Identity.from_seed(bytes(32))


def overlay_of(size, seed=0, **options):
    network = Network(seed)
    members = [network.add()]
    members += [network.add(**options) for _ in range(size - 1)]
    network.run(5)
    return network, members


def payloads(member):
    return [payload for _, _, payload in member.received]


@pytest.mark.parametrize(("nodes", "seed"), [(20, 1), (20, 2), (100, 3), pytest.param(1000, 4, marks=pytest.mark.soak)])
def test_survivors_get_every_message_once_and_in_order_while_a_fifth_die(nodes, seed):
    survivors, published = survivors_of_a_failure(nodes, 30, seed)
    for member in survivors:
        assert sorted(member.received, key=lambda each: each[0]) == sorted(published)
        assert max(member.copies.values(), default=0) <= 12


def test_a_subscriber_whose_neighbours_all_fall_silent_catches_up_with_others():
    network, members = overlay_of(20)
    subscriber = network.add(listens=False)
    network.run(10)
    for peer_id in subscriber.overlay.channels:
        network.kill(network.members[peer_id], silently=True)
    network.publish(next(each for each in members if each.alive), "t", 1)
    network.run(12)
    assert payloads(subscriber) == [1]


def test_a_tree_sends_each_node_one_copy():
    network, members = overlay_of(30)
    for number in range(2):
        network.publish(members[7], "t", number)
        network.run(1)
    assert sum(count for each in members for (_, first), count in each.copies.items() if first == 1) == 29


def test_a_single_listener_serves_more_than_its_degree_rather_than_leave_nodes_out():
    network, members = overlay_of(40, listens=False)
    network.publish(members[-1], "t", 1)
    network.run(1)
    assert all(payloads(each) == [1] for each in members)


@pytest.mark.parametrize("count", [2, 3, 12])
def test_the_few_with_topics_meet_among_many_without(count):
    network = Network(count)
    members = [network.add(listens=number > 0) for number in range(60)]
    for member in members[count:]:
        member.sections = {}
    network.run(2)
    network.publish(members[0], "t", 1)
    network.run(2)
    assert all(payloads(each) == [1] for each in members[:count])


def test_when_all_have_topics_they_use_the_neighbours_of_the_membership_and_are_silent_when_idle():
    network, members = overlay_of(20, will=("gone", 1))
    for _ in range(10):
        members.append(network.add())
        network.publish(members[0], "t", 1)
        network.run(2)
    network.tamper = lambda _, frame: pytest.fail(f"{frame} was sent")
    network.run(200)
    assert all(each.overlay.channels.keys() == each.view.neighbours for each in members)


def test_a_publisher_whose_neighbours_acknowledge_nothing_finds_others():
    network, members = overlay_of(20)
    for peer_id in members[0].overlay.channels:
        network.members[peer_id].alive = False  # and the membership does not notice
    network.publish(members[0], "t", 1)
    network.run(6)
    assert members[0].overlay.broadcast.confirmed == 1


def test_a_partition_heals_and_both_sides_catch_up():
    network, members = overlay_of(24)
    network.partition(members[12:])
    network.run(10)
    network.publish(members[1], "t", "left")
    network.publish(members[-1], "t", "right")
    members[1].retained.create(members[1].identity, "state", cbor.encode(1), network.now)
    network.run(20)
    assert payloads(members[2]) == ["left"]
    network.partition([])
    network.run(60)
    assert all(sorted(payloads(each)) == ["left", "right"] and len(each.retained) == 1 for each in members)


@pytest.mark.parametrize("is_known_to_the_subscriber", [False, True])
def test_a_newcomer_passes_on_what_was_published_before_its_start(is_known_to_the_subscriber):
    network, (publisher, subscriber) = overlay_of(2)
    if is_known_to_the_subscriber:
        network.publish(publisher, "t", 0)
    network.run(1)
    network.partition([subscriber])
    network.publish(publisher, "t", 1)
    network.run(10)
    newcomer = network.add()
    network.run(5)
    network.publish(publisher, "t", 2)
    network.run(1)
    network.kill(publisher)
    heal(network)
    assert (payloads(subscriber), subscriber.counts["lost"]) == ([0] * is_known_to_the_subscriber + [1, 2], 0)
    assert (payloads(newcomer), newcomer.counts["lost"]) == ([2], 0)


def test_a_newcomer_gets_only_the_last_mebibyte_of_what_was_published_before_its_start():
    network, (publisher,) = overlay_of(1)
    for _ in range(10):
        network.publish(publisher, "t", bytes(300_000))
        network.run(1)
    network.run(5)
    network.add()
    network.run(5)
    assert sorted(first for _, first in publisher.copies) == [7, 8, 9]


def test_a_newcomer_neither_counts_earlier_gaps_nor_gets_replaced_retained_messages():
    network, (publisher, forwarder) = overlay_of(2)
    for number in range(3):
        record = publisher.retained.create(publisher.identity, "t", cbor.encode(number), network.now)
        message = cbor.encode(["t", record.payload, record.stamp, record.signature])
        network._at(0, publisher, partial(publisher.overlay.publish, [message]))
        network.run(1)
    network.kill(publisher)
    streams = forwarder.overlay.broadcast._log
    del streams.pop().log[1]
    network.run(5)
    newcomer, stored = network.add(), []
    merge = newcomer.retained.merge
    newcomer.retained.merge = lambda record: merge(record) and not stored.append(cbor.decode(record.payload))
    network.run(5)
    assert (stored, newcomer.counts["lost"], len(forwarder.copies)) == ([2], 0, 2)


def test_a_newcomer_stores_only_the_last_retained_message_of_earlier_batches_that_come_after_its_digest():
    network, (forwarder, newcomer) = overlay_of(2)
    source = Retained(lambda: network.now, Counter())
    for number in range(3):
        record = source.create(SAMPLE_PEER, "t", cbor.encode(number), 0.0)
        message = cbor.encode(["t", record.payload, record.stamp, record.signature])
        batch = wire.Batch.sign(SAMPLE_PEER, bytes(8), number, [message])
        newcomer.overlay.on_frame(forwarder.id, ["batch", 1, 30.0, list(batch), 0.0], network.now)
        assert not newcomer.retained.records
        network.run(0.3)
    network.run(3)
    assert (cbor.decode(newcomer.retained.records["t"].payload), newcomer.received) == (2, [])


def test_what_no_log_has_any_more_is_counted_as_lost():
    network, (publisher, subscriber) = overlay_of(2)
    network.publish(publisher, "t", 0)
    network.run(1)
    network.partition([subscriber])
    network.publish(publisher, "t", 1)
    network.run(broadcast.LOG_S + 5)
    network.partition([])
    network.publish(publisher, "t", 2)
    network.run(90)
    assert (payloads(subscriber), subscriber.counts["lost"]) == ([0, 2], 1)


def heal(network):
    network.partition([])
    network.run(90)


@pytest.mark.parametrize("outage_s", [broadcast.LOG_S + 5, 900])
@pytest.mark.parametrize("before", [0, 2])
def test_the_end_of_a_stream_is_counted_as_lost_by_all_that_missed_it(before, outage_s):
    network, members = overlay_of(8)
    for number in range(before):
        network.publish(members[0], "t", number)
    network.run(1)
    network.partition(members[4:])
    for _ in range(3):
        network.publish(members[0], "t", "missed")
        network.run(outage_s / 3)
    network.run(broadcast.LOG_S)
    newcomer = network.add()
    heal(network)
    sums = [(len(each.received), each.counts["lost"]) for each in [*members, newcomer]]
    assert sums == [(before + 3, 0)] * 4 + [(before, 3)] * 4 + [(0, 0)]


@pytest.mark.parametrize("seed", range(12))
def test_the_beginning_of_a_stream_is_counted_as_lost_also_if_a_newcomer_is_the_first_to_offer_the_rest(seed):
    network, members = overlay_of(5, seed)
    network.partition(members[3:])
    for number in range(2):
        network.publish(members[0], "t", number)
    network.run(broadcast.LOG_S + 5)
    network.publish(members[0], "t", 2)
    network.run(2)
    newcomer = network.add()
    network.run(2)
    heal(network)
    assert [(payloads(each), each.counts["lost"]) for each in [*members[3:], newcomer]] == [([2], 2), ([2], 2), ([], 0)]


def test_streams_that_all_have_forgotten_and_wills_not_needed_are_no_loss():
    network, members = overlay_of(6)
    leaver = network.add(will=("gone", 1))
    network.run(5)
    network.publish(members[0], "t", 0)
    network.run(1)
    network.partition(members[3:])
    network._at(0, leaver, leaver.overlay.leave)
    network.run(0.1)
    network.kill(leaver)
    network.run(broadcast.LOG_S + 5)
    heal(network)
    network.run(700)
    network.publish(members[0], "t", 1)
    network.run(5)
    assert [(each.counts["lost"], payloads(each)[-1]) for each in members] == [(0, 1)] * 6


def test_what_a_full_queue_drops_is_counted_by_the_neighbour(monkeypatch):
    monkeypatch.setattr(channel, "MAX_QUEUE_BYTES", 2 << 20)
    monkeypatch.setattr(broadcast, "MAX_QUEUE_BYTES", 2 << 20)
    network, (hub, subscriber) = overlay_of(2)
    hub.links[subscriber] = 3.0
    for _ in range(2):
        network.publish(hub, "video", bytes(1 << 20))
    publisher = network.add(listens=False)
    subscriber.listens = False
    network.run(0.5)
    for number in range(10):
        network.publish(publisher, "orders", number)
    network.run(0.5)
    network.kill(publisher)
    for _ in range(4):
        network.publish(hub, "video", bytes(1 << 20))
    network.run(40)
    assert "orders" not in {topic for _, topic, _ in subscriber.received}
    assert len(subscriber.received) + subscriber.counts["lost"] == 16


def test_a_neighbour_that_calls_messages_gone_cannot_keep_them_away():
    network, (publisher, subscriber) = overlay_of(2)
    network.publish(publisher, "t", 0)
    network.run(1)
    subscriber.overlay.on_frame(publisher.id, ["gone", [publisher.overlay._stream, 0, 3, 0.0, 0.0]], network.now)
    network.run(5)
    assert subscriber.counts["lost"] == 2
    for number in (1, 2, 3):
        network.publish(publisher, "t", number)
    network.run(1)
    assert (payloads(subscriber), subscriber.counts["lost"]) == ([0, 1, 2, 3], 0)


@pytest.mark.parametrize("apart_s", [5, 300])
@pytest.mark.parametrize("offset_s", [-1e9, 30, 1e9])
def test_the_later_retained_message_wins_after_a_partition_whatever_the_clocks_say(offset_s, apart_s):
    network, members = overlay_of(6)
    members[0].retained._wall_clock = lambda: 1e9 + network.now + offset_s
    members[5].retained._wall_clock = lambda: 1e9 + network.now
    network.partition(members[3:])
    for member, value in ((members[0], "earlier"), (members[5], "later")):
        member.retained.create(member.identity, "t", cbor.encode(value), network.now)
        network.run(apart_s)
    heal(network)
    assert [cbor.decode(each.retained.records["t"].payload) for each in members] == ["later"] * 6


@pytest.mark.parametrize(
    ("listens", "silently", "earliest_s", "latest_s"),
    [(True, False, 0, 1), (False, False, 10, 12), (True, True, 30, 40)],
)
def test_a_will_reaches_everybody_once_and_in_time(listens, silently, earliest_s, latest_s):
    network, members = overlay_of(15)
    mortal = network.add(will=("gone", 1), listens=listens)
    network.run(5)
    network.kill(mortal, silently=silently)
    network.run(earliest_s)
    assert not any(each.received for each in members)
    for seconds in (latest_s - earliest_s, 60):
        network.run(seconds)
        assert all(each.received == [(mortal.id, "gone", 1)] for each in members)


def test_a_member_that_was_called_dead_and_returns_in_time_has_no_will_published():
    network, members = overlay_of(6, will=("gone", 1))
    network.declare(members[1], "dead")
    network.run(20)
    network.declare(members[1], "alive")
    network.run(60)
    assert not any(each.received for each in members)


@pytest.mark.parametrize(("age", "expected"), [(5.0, ["other run"]), (50.0, ["other run", "will"])])
def test_a_will_is_void_after_a_message_of_a_later_run_but_not_of_an_earlier_one(age, expected):
    network, (forwarder, subscriber) = overlay_of(2)
    network.run(age)
    for session, payload, its_age in ((b"\2" * 8, "other run", age), (b"\1" * 8, "will", 0.0)):
        batch = wire.Batch.sign(SAMPLE_PEER, session, 0, [wire.encode_message("status", payload)])
        subscriber.overlay.on_frame(forwarder.id, ["batch", 1, its_age, list(batch), 20.0], network.now)
    network.run(2)
    assert payloads(subscriber) == expected


@pytest.mark.parametrize("seed", range(5))
def test_a_will_comes_after_the_last_message_of_its_run(seed):
    network, (*members, mortal) = overlay_of(20, seed, will=("gone", "will"))
    for number, seconds in enumerate((2, 0.03)):
        network.publish(mortal, "t", number)
        network.run(seconds)
    network.kill(mortal)
    network.run(5)
    assert all(payloads(each) == [0, 1, "will"] for each in members)


@pytest.mark.parametrize("listens", [False, True])
def test_lost_links_and_changing_neighbours_publish_no_will(listens):
    network, members = overlay_of(15, will=("gone", 1))
    mortal = network.add(will=("gone", 1), listens=listens)
    for _ in range(5):
        network.run(20)
        for other in list(mortal.links):
            network.cut(mortal, other)
    network.run(60)
    assert not any(each.received for each in members)


def test_a_forwarder_can_change_neither_a_batch_nor_a_retained_message():
    def tamper(member, frame):
        data = cbor.encode(frame)
        return cbor.decode(data.replace(b"honest", b"forged")) if member is forwarder else frame

    network = Network(0)
    forwarder, network.tamper = network.add(), tamper
    publisher, subscriber = (network.add(listens=False) for _ in range(2))
    publisher.retained.create(publisher.identity, "t", cbor.encode("honest"), 0.0)
    network.run(1)
    network.publish(publisher, "t", "honest")
    network.run(5)
    assert (payloads(forwarder), len(forwarder.retained)) == (["honest"], 1)
    assert (payloads(subscriber), len(subscriber.retained)) == ([], 0)
    assert subscriber.counts["invalid"] >= 2


def test_a_publisher_takes_back_only_the_retained_messages_that_it_has_signed():
    network = Network(0)
    publisher, holder = network.add(), network.add()
    for topic in ("honest", "forged"):
        holder.retained.create(publisher.identity, topic, cbor.encode(1), 0.0)
    holder.retained.records["forged"].payload = cbor.encode(2)
    network.run(5)
    assert list(publisher.retained.records) == ["honest"]
    assert publisher.counts["invalid"] >= 1


def replay(frames):
    """Give a new member the frames of the sample's peer; return it, and how many were invalid."""
    network = Network(0)
    network.now = -10.0  # the member starts before the sample's messages are published
    member, invalid = network.add(), 0
    network.now = 2e9  # its wall clock
    for frame in frames:
        try:
            member.overlay.on_frame(SAMPLE_PEER.peer_id, frame, 0.0)
        except ValueError:
            invalid += 1
        member.overlay.flush(0.0)
    member.overlay.neighbours.on_link(SAMPLE_PEER.peer_id, False, 0.0)
    member.overlay.flush(30.0)
    member.overlay.tick(60.0)
    return member, invalid


def test_the_kept_frames_of_version_2_are_understood():
    member, invalid = replay(cbor.decode(SAMPLE.read_bytes()))
    delivered = Counter((*message, each.retained) for each in member.overlay.deliveries for message in each.messages)
    assert invalid == 0
    assert set(delivered) == {("a/b", "live", False), ("state", "kept", True), ("gone", "will", False)}


def test_the_kept_report_of_gone_messages_is_understood():
    member, invalid = replay(cbor.decode(SAMPLE.read_bytes())[:1] + cbor.decode(GONE_SAMPLE.read_bytes()))
    assert (invalid, member.counts["lost"]) == (0, 7)


def test_the_kinds_and_fields_of_a_later_release_are_skipped():
    frames = cbor.decode(SAMPLE.read_bytes())
    later = [["later", 1]]
    for kind, *fields in frames + cbor.decode(GONE_SAMPLE.read_bytes()):
        fields = [[*each, -1] if type(each) is list and each and kind != "digest" else each for each in fields]
        later.append([kind, *fields] if kind in ("have", "gone") else [kind, *fields, -1])
    member, invalid = replay(later)
    assert invalid == 0
    assert {message[1] for each in member.overlay.deliveries for message in each.messages} == {"live", "kept", "will"}


def test_the_later_fields_of_a_message_are_skipped():
    messages = [["plain", 1, "later"], ["retained", cbor.encode(2), 1, bytes(64), "later"]]
    batch = wire.Batch.sign(Network(1).add().identity, bytes(8), 0, list(map(cbor.encode, messages)))
    member, invalid = replay([cbor.decode(SAMPLE.read_bytes())[0], ["batch", 1, 0.0, list(batch), 0.0]])
    delivered = [message for each in member.overlay.deliveries if not each.retained for message in each.messages]
    assert (invalid + member.counts["invalid"], delivered[:2]) == (0, [["plain", 1], ["retained", 2]])


_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=3) | st.binary(max_size=64),
    lambda inner: st.lists(inner, max_size=5),
    max_leaves=6,
)


@settings(max_examples=150)
@given(st.data())
def test_a_damaged_frame_is_refused_or_harmless(data):
    frames = target = cbor.decode(SAMPLE.read_bytes()) + cbor.decode(GONE_SAMPLE.read_bytes())
    index = data.draw(st.integers(0, len(target) - 1))
    while isinstance(target[index], list) and target[index] and data.draw(st.integers(0, 4)):
        target = target[index]
        index = data.draw(st.integers(0, len(target) - 1))
    target[index] = data.draw(_VALUES)
    member, _ = replay(frames)
    assert {message[1] for each in member.overlay.deliveries for message in each.messages} <= {"live", "kept", "will"}


@settings(max_examples=200)
@given(st.data())
def test_damaged_bytes_on_a_link_are_refused_or_harmless(data):
    frames = cbor.decode(SAMPLE.read_bytes())
    index = data.draw(st.integers(0, len(frames) - 1))
    encoded = cbor.encode(frames[index])
    at, length = data.draw(st.integers(0, len(encoded))), data.draw(st.integers(0, 4))
    with contextlib.suppress(ValueError):
        frames[index] = cbor.decode(encoded[:at] + data.draw(st.binary(max_size=4)) + encoded[at + length :])
    member, _ = replay(frames)
    assert {message[1] for each in member.overlay.deliveries for message in each.messages} <= {"live", "kept", "will"}


@settings(max_examples=200)
@given(_VALUES)
def test_whatever_a_publisher_signs_is_delivered_or_counted(message):
    publisher = Network(1).add().identity
    batch = wire.Batch.sign(publisher, bytes(8), 0, [cbor.encode(message)])
    member, invalid = replay([cbor.decode(SAMPLE.read_bytes())[0], ["batch", 1, 0.0, list(batch), 0.0]])
    assert (invalid, len(member.overlay.deliveries) + member.counts["invalid"]) == (0, 2)  # with the will
