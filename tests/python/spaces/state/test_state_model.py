"""Random operations, lost news, cut pulls and crashes, against a model that keeps all history."""

import itertools
import random
import time
from contextlib import suppress
from typing import NamedTuple

import pytest

from peercore.mesh.spaces.part import Behind
from peercore.mesh.spaces.state import snapshots, state, storage

pytestmark = pytest.mark.integration


class Operation(NamedTuple):
    time: float
    name: str
    key: str
    value: int | None
    seen: frozenset  # the times of the operations that its writer knew


def expected(known):
    content = {}
    for each in sorted(known):
        if each.name == "c":
            content["c"] = content.get("c", 0) + each.value
        elif each.value and not any(each.time in other.seen for other in known if other[1:3] == each[1:3]):
            content.setdefault(each.name, {})[each.key] = each.value
    return {name: set(value) if name == "s" else value for name, value in content.items()}


def change(copy, chance):
    name, key, value = chance.choice("mmsc"), chance.choice("abcd"), chance.randrange(1, 100)
    if name == "c":
        copy.counter(name).add(value := value - 50)
        return name, key, value
    target = copy.map(name) if name == "m" else copy.set(name)
    if key in target and chance.random() < 0.5:
        (target.pop if name == "m" else target.remove)(key)
        return name, key, None
    target.update({key: value}) if name == "m" else target.add(key)
    return name, key, value


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    for name in ("MAX_LISTED_WRITERS", "MAX_LISTED_EDGES", "MAX_QUERIES"):
        monkeypatch.setattr(snapshots, name, 4)
    monkeypatch.setattr(snapshots, "_RESPONSE_BYTES", 2000)
    # The model has to know when news is applied, and what is on disk.
    monkeypatch.setattr(state, "_MAX_EARLY_BYTES", 0)
    monkeypatch.setattr(storage, "_SAVE_DELAY_S", 1e6)
    monkeypatch.setattr(storage, "_MAX_RETRY_DELAY_S", 1e6)


@pytest.mark.parametrize("seed", [*range(15), *(pytest.param(n, marks=pytest.mark.soak) for n in range(15, 200))])
async def test_each_copy_shows_what_the_model_does(copies, monkeypatch, seed):
    chance, news = random.Random(seed), []
    monkeypatch.setattr("peercore.base.randomness.source", chance)
    members = [await copies.start(name) for name in ("ann", "ben", "cat")]
    known, on_disk = [frozenset()] * 3, [frozenset()] * 3
    monkeypatch.setattr(time, "time", itertools.count(1e9).__next__)

    def write(at):
        operation = Operation(time.time(), *change(members[at], chance), frozenset(each.time for each in known[at]))
        known[at] |= {operation}
        news.append((*members[at].news(), operation))

    def deliver(at):
        message, operation = chance.choice(news[-6:])
        with suppress(Behind):
            if members[at].take(message):
                known[at] |= {operation}

    def disturb(response):
        if response and chance.random() < 0.3:  # the last response, None, comes after the merge
            chance.choice([write, deliver])(chance.randrange(3))
        if chance.random() < 0.05:
            raise ConnectionError
        return response

    write(0)
    for _ in range(120):
        (at, other), step = chance.sample(range(3), 2), chance.random()
        if step < 0.7:
            chance.choice([write, deliver])(at)
        elif step < 0.88:
            with suppress(ConnectionError):
                offered = known[other]
                await members[at].pull_from(members[other], disturb)
                known[at] |= offered
        elif step < 0.95:
            await members[at].flush()
            on_disk[at] = known[at]
        else:
            members[at], known[at] = await copies.restart(members[at]), on_disk[at]
        assert members[at].content() == expected(known[at])
    for one, other in itertools.permutations(members, 2):
        await one.pull_from(other)
    assert len({(each.summary(), each.frame.size) for each in members}) == 1
    assert members[0].content() == expected(frozenset().union(*known))


@pytest.mark.parametrize("seed", range(10))
async def test_merging_is_commutative_associative_and_idempotent(copies, ann, ben, cat, seed):
    chance = random.Random(seed)
    for _ in range(80):
        one, other = chance.sample([ann, ben, cat], 2)
        change(one, chance)
        if chance.random() < 0.15:
            await one.pull_from(other)

    async def joined(*sources):
        copy = await copies.start("dan")
        for source in sources:
            await copy.pull_from(source)
        return copy

    for left, right in [
        (await joined(ann, ben), await joined(ben, ann)),
        (await joined(ann, ben, cat), await joined(ann, await joined(ben, cat))),
        (await joined(ann, ann), ann),
    ]:
        assert (left.content(), left.summary()) == (right.content(), right.summary())
