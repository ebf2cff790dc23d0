"""The registry's memory stays what it is, whatever is merged, refused, changed and removed for however long."""

import asyncio
import gc

import pytest
from registry_nodes import NOW, NOW_MS, Recorder, entry, gossip, make, moment, over_the_wire, wire
from resident_memory import resident_bytes, slope


@pytest.fixture
def registry():
    return make(max_clock_drift=None)


@pytest.mark.rss
def test_rss_is_flat_through_merges(registry):
    def work(number):
        for step in range(30):
            stamp = [NOW_MS + number, step]
            gossip(registry, *(wire(str(each), hlc=stamp, capabilities=[f"c{step}", "cap"]) for each in range(300)))

    assert slope(work) < 2 << 20


@pytest.mark.rss
def test_rss_is_flat_through_new_entries_and_cleanups(registry):
    def work(number):
        for step in range(10):
            seconds = registry._clock.now
            fresh = moment(seconds).isoformat()
            names = [f"{number} {step} {each}" for each in range(500)]
            gossip(registry, *(wire(name, last_heartbeat=fresh, capabilities=[name]) for name in names))
            held = registry.get_all_entries()
            for each in held[::3]:
                each.capabilities.append("new")
            registry.get_digest()
            registry._clock.advance(121)
            assert registry.cleanup_expired() == 500

    assert slope(work) < 2 << 20


@pytest.mark.rss
def test_rss_is_flat_through_registrations_and_withdrawals(registry):
    async def some(number):
        for each in range(500):
            await registry.register_local(f"{number} {each}", "X", "http://x", ["cap"])
            registry.update_heartbeat(f"{number} {each}")
            registry.unregister_local(f"{number} {each}")

    def work(number):
        for step in range(4):
            asyncio.run(some(number * 10 + step))
            registry._clock.advance(601)
            registry.cleanup_expired()
        assert len(registry._entries) == 0

    assert slope(work) < 2 << 20


@pytest.mark.rss
def test_rss_is_flat_through_refusals(registry):
    bad = [None, {}, wire(hlc="12"), wire(capabilities=["\ud800"]), wire(version=2**70), wire(endpoint="x" * 5000)]

    def work(_):
        for _ in range(300):
            gossip(registry, *bad * 5)
            registry.on_gossip("there", {"type": "gossip_digest", "digest": {"x": "1"}, "stamps": {"sketch": "?"}})

    assert slope(work) < 1 << 20


@pytest.mark.integration
@pytest.mark.rss
def test_rss_is_flat_through_rounds_and_answers(registry):
    other = make("other", registry._clock)
    gossip(registry, *(wire(str(each)) for each in range(300)))
    registry.add_gossip_callback(lambda _, message: other.on_gossip("here", over_the_wire(message)))
    other.add_gossip_callback(lambda _, message: registry.on_gossip("other", over_the_wire(message)))
    registry._known_nodes.add("other")

    def work(number):
        for step in range(100):
            registry.get_entry(str(step)).version = number * 1000 + step
            asyncio.run(registry._do_gossip_round())
            asyncio.run(other._do_anti_entropy())

    assert slope(work) < 2 << 20


@pytest.mark.rss
def test_rss_is_flat_through_queries_and_exports(registry):
    gossip(registry, *(wire(str(each)) for each in range(500)))

    def work(_):
        for _ in range(30):
            registry.get_all_entries()
            registry.find_by_capability("cap")
            registry.wire_entries()
            registry.export_json()
            registry.get_entries_since({})
            registry.get_digest()
            registry.get_stats()

    assert slope(work) < 2 << 20


@pytest.mark.rss
def test_rss_is_flat_through_registries():
    def work(_):
        for _ in range(100):
            one = make()
            Recorder(one)
            gossip(one, *(wire(str(each)) for each in range(20)))
            one.get_all_entries()[0].owner = one
            one.on_gossip("there", {"type": "gossip_digest", "digest": {}})
        gc.collect()

    assert slope(work) < 2 << 20


@pytest.mark.rss
def test_rss_is_flat_through_objects_that_are_stored_and_taken_out(registry):
    def work(_):
        for each in range(2000):
            name = str(each % 7)
            registry._entries[name] = entry(name)
            registry._entries[name].capabilities.append("x")
            registry.find_by_capability("x")
            if each % 3 == 0:
                registry._entries.pop(name).endpoint = "http://gone"

    assert slope(work) < 1 << 20


@pytest.mark.rss
def test_what_others_say_they_are_is_bounded(registry):
    """A million names of senders and owners that come and go."""

    def work(number):
        for each in range(3000):
            registry.on_gossip(f"{number} {each}", {"type": "gossip_entries", "entries": []})
        registry._clock.advance(601)
        registry.cleanup_expired()
        assert registry.get_stats()["known_nodes"] == 8  # the last ones are remembered

    assert slope(work) < 1 << 20


@pytest.mark.rss
def test_queries_keep_an_object_for_each_entry_and_give_it_back(registry):
    gossip(registry, *(wire(str(each), last_heartbeat=moment(NOW).isoformat()) for each in range(5000)))
    registry.cleanup_expired()
    before = resident_bytes()
    registry.get_all_entries()
    # 5,000 objects of about 130 bytes.
    assert resident_bytes() - before < 4 << 20
