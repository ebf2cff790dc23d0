"""The exchange between copies and the choice of partners, with seeded schedules and without sockets."""

import asyncio
import itertools
import random
from collections import Counter

import pytest
from waiting import until

from peercore.base.task_group import TaskGroup
from peercore.mesh.spaces.channel import Gone
from peercore.mesh.spaces.exchange import Exchange
from peercore.mesh.spaces.overlay import Overlay

pytestmark = pytest.mark.integration


class Items(set):
    """A part that only grows."""

    def take(self, news):
        is_new = news not in self
        self.add(news)
        return is_new

    def summary(self):
        return sorted(self)

    def lacks(self, summary):
        return not self.issuperset(summary)

    async def pull(self, source):
        self.update(await source.request(None))

    async def respond(self, request):
        return sorted(self)


class Copy:
    """Both the replica and the channel of an exchange."""

    tag, is_open = b"", True

    def __init__(self, network):
        self.id, self.network, self.channel, self.items = network.rng.randbytes(32).hex(), network, self, Items()
        self.parts, self.spawn = [self.items], network.tasks.spawn
        self.holders, self.exchange = set(), Exchange(self, self.id)

    def write(self, item):
        self.items.add(item)
        self.exchange.publish(0, item)

    def is_persistent(self, peer_id):
        return True

    def count(self, counter):
        self.network.counts[counter] += 1

    def call_later(self, delay, callback):
        async def call():
            await self.network.pause(delay)
            callback()

        self.spawn(call())

    async def flush(self):
        pass

    connect = flush

    def reserve(self, peer_id, tag, size):
        return self.network.rng.random() >= self.network.congestion

    def tell(self, peer_id, tag, *notice):
        self.count(notice[0])
        other = self.network.copies[peer_id].exchange
        self.call_later(0, lambda: self.id in other.partners and other.on_notice(self.id, list(notice)))

    async def request(self, peer_id, tag, *request, no_timeout=False):
        await self.network.pause()
        if peer_id not in self.exchange.partners:
            raise Gone
        return await self.network.copies[peer_id].exchange.respond(self.id, list(request))

    async def when_ready(self, peer_id, respond):
        return await respond()


class Network:
    def __init__(self, seed, size, congestion=0.0):
        self.rng, self.tasks, self.counts, self.congestion = random.Random(seed), TaskGroup(), Counter(), congestion
        self.all = [Copy(self) for _ in range(size)]
        self.copies = {each.id: each for each in self.all}

    async def pause(self, seconds=0.0):
        for _ in range(int(seconds * 50) + self.rng.randint(1, 4)):
            await asyncio.sleep(0)

    def link(self, pairs, up=True):
        for one, other in pairs:
            one.exchange.set_partner(other.id, up)
            other.exchange.set_partner(one.id, up)

    async def quiet(self):
        await until(lambda: not self.tasks)


@pytest.mark.parametrize("seed", range(5))
async def test_copies_agree_after_partitions_and_then_fall_silent(seed):
    network = Network(seed, 8, congestion=0.2)
    for step in range(100):
        network.link([network.rng.sample(network.all, 2)], up=network.rng.random() < 0.3)
        network.rng.choice(network.all).write(bytes([step]))
        await network.pause()
    network.link(itertools.pairwise(network.all))
    await network.quiet()
    assert [len(each.items) for each in network.all] == [100] * 8


@pytest.mark.parametrize("seed", range(10))
async def test_sync_reaches_the_far_end_of_any_graph(seed):
    network = Network(seed, 10)
    network.link([*itertools.pairwise(network.all), *(network.rng.sample(network.all, 2) for _ in range(seed))])
    await network.quiet()
    for each in network.all:
        each.items.add(each.id)
        each.call_later = lambda delay, callback: None
    await (first := network.all[seed]).exchange.sync()
    assert (len(first.items), all(first.id in each.items for each in network.all)) == (10, True)


async def test_among_few_nothing_is_sent_twice():
    network = Network(0, 8)
    newcomer, *others = network.all
    network.link(itertools.combinations(others, 2))
    await network.quiet()
    others[0].write(b"x")
    await network.quiet()
    network.link((newcomer, each) for each in others)
    await network.quiet()
    assert (network.counts["news"], network.counts["pulls"], newcomer.items) == (6, 1, {b"x"})


async def test_steady_writes_cause_few_comparisons():
    network = Network(0, 6)
    network.link(itertools.combinations(network.all, 2))
    await network.quiet()
    for step in range(250):  # five seconds
        for number, each in enumerate(network.all):
            each.write(bytes([step, number]))
        await asyncio.sleep(0)
    assert network.counts["digests"] <= 6 * 5 + 2 * 6 * 5  # at the meeting, and one with its reply for each second
    await network.quiet()


@pytest.mark.parametrize("size", [2, 9, 200])
def test_the_chosen_links_are_few_and_connect_all_though_half_cannot_be_dialled(size):
    rng = random.Random(size)
    ids = [rng.randbytes(32).hex() for _ in range(size)]
    hidden = set(ids[1::2])
    chosen = {each: Overlay(each).choose(set(ids) - {each}, hidden) - hidden for each in ids}
    reached = {ids[0]}
    for _ in range(10):
        reached = reached.union(*({one, *others} for one, others in chosen.items() if reached & {one, *others}))
    assert (len(reached), max(map(len, chosen.values())) <= 3) == (size, True)
