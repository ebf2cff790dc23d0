"""Two registries against a model in memory: random calls, changes of live entries, gossip, a clock of its own."""

import asyncio
from datetime import timedelta

import pytest
from hypothesis import seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule, run_state_machine_as_test
from manual_clock import ManualClock
from registry_model import Item, Model, exchange
from registry_nodes import NOW, NOW_MS, check, entry, gossip, make, moment, over_the_wire, rejected

from peercore.services.distributed_registry import EntryStatus, VectorClock

SIDES = st.integers(0, 1)
IDS = st.sampled_from(["a", "b", "c", "é"])
NAMES = st.sampled_from(["cap", "x", "y", ""])
CAPABILITIES = st.lists(NAMES, max_size=3)
HLCS = st.tuples(st.sampled_from([0, 1, 1, NOW_MS, NOW_MS + 20_000, NOW_MS + 10_000_000]), st.integers(0, 2))
CLOCKS = st.dictionaries(st.sampled_from(["here", "there", "z"]), st.integers(0, 3), max_size=2)
AGES = st.sampled_from([0, 0, 30, 119, 121, 1000, -30, -100])


@st.composite
def wires(draw):
    """Entries as they arrive."""
    return {
        "entity_id": draw(IDS),
        "endpoint": draw(st.sampled_from(["http://1", "http://2"])),
        "capabilities": draw(CAPABILITIES),
        "version": draw(st.integers(0, 3)),
        "node_id": draw(st.sampled_from(["here", "there", "z"])),
        "signature": draw(st.sampled_from([None, None, "", "s"])),
        "status": draw(st.sampled_from(["active", "active", "tombstone"])),
        "vector_clock": draw(CLOCKS),
        "hlc": list(draw(HLCS)),
    }


class RegistryMachine(RuleBasedStateMachine):
    """Drives two registries that gossip, and their models."""

    def __init__(self):
        super().__init__()
        self.clock = ManualClock(NOW)
        self.registries = [make(name, self.clock, tombstone_ttl=600) for name in ("here", "there")]
        self.models = [Model("here"), Model("there")]
        self.gone = []
        self.held = {}
        self.registered = {}  # (side, id) -> the entry from which a heartbeat may restore the agent
        self.heard = {}  # (side, id) -> the last heartbeat there before any pause
        self.replaced = set()  # (side, id) of which a cleanup has removed another node's entry
        here, there = self.registries
        here.add_gossip_callback(lambda _, message: there.on_gossip("here", over_the_wire(message)))
        there.add_gossip_callback(lambda _, message: here.on_gossip("there", over_the_wire(message)))

    @property
    def now(self):
        return moment(self.clock.now)

    def entry(self, fields, age):
        made = entry(**fields)
        made.last_heartbeat = self.now - timedelta(seconds=age)
        return made

    def stored(self, side, entity_id):
        """The live object and its model; (None, None) when there is none."""
        return self.registries[side]._entries.get(entity_id), self.models[side].items.get(entity_id)

    # -- calls

    @rule(side=SIDES, entity_id=IDS, capabilities=CAPABILITIES)
    def register(self, side, entity_id, capabilities):
        registry, known = self.registries[side], self.models[side].items.get(entity_id)
        made = asyncio.run(registry.register_local(entity_id, entity_id.upper(), "http://own", capabilities))
        self.registered[side, entity_id] = made
        self.replaced.discard((side, entity_id))
        item = Item.of(made)
        assert (item.endpoint, item.capabilities, item.node_id) == ("http://own", capabilities, registry.node_id)
        assert (item.status, item.signature) == ("active", None)
        assert item.registered_at == item.last_heartbeat == self.now
        assert all(item.hlc > each.hlc for each in self.models[side].items.values() if each.entity_id == entity_id)
        assert known is None or known.node_id != registry.node_id or item.version > known.version
        self.models[side].items[entity_id] = item
        self.models[side].made_here.add(entity_id)

    @rule(side=SIDES, entity_id=IDS)
    def heartbeat(self, side, entity_id):
        expected = self.models[side].heartbeat(entity_id, self.now)
        restores = not expected and self.may_restore(side, entity_id)
        assert self.registries[side].update_heartbeat(entity_id) is (expected or restores)
        if expected or (self.last_entry(side, entity_id) and not self.has_paused(side, entity_id)):
            self.heard[side, entity_id] = self.now
        if restores:
            self.replaced.discard((side, entity_id))
            last = self.registered[side, entity_id]
            made = self.registries[side].get_entry(entity_id)
            assert (made.endpoint, made.capabilities, made.node_id) == (last.endpoint, last.capabilities, last.node_id)
            assert made.last_heartbeat == self.now
            self.registered[side, entity_id] = made
            self.models[side].items[entity_id] = Item.of(made)
            self.models[side].made_here.add(entity_id)

    def last_entry(self, side, entity_id):
        last = self.registered.get((side, entity_id))
        return (
            last if last and last.status.value == "active" and last.node_id == self.registries[side].node_id else None
        )

    def has_paused(self, side, entity_id):
        in_entry = self.registered[side, entity_id].last_heartbeat
        return self.now - max(in_entry, self.heard.get((side, entity_id), in_entry)) >= timedelta(seconds=120)

    def is_foreign(self, side, entity_id):
        item = self.models[side].items.get(entity_id)
        return item is not None and item.node_id != self.registries[side].node_id

    def may_restore(self, side, entity_id):
        if self.last_entry(side, entity_id) is None:
            return False
        was_replaced = (side, entity_id) in self.replaced or self.is_foreign(side, entity_id)
        if was_replaced and self.has_paused(side, entity_id):
            return False
        item = self.models[side].items.get(entity_id)
        return item is None or item.is_expired(self.now)

    @rule(side=SIDES, entity_id=IDS)
    def unregister(self, side, entity_id):
        self.registered.pop((side, entity_id), None)
        self.heard.pop((side, entity_id), None)
        item = self.models[side].own(entity_id)
        assert self.registries[side].unregister_local(entity_id) is (item is not None)
        if item is not None:
            made = Item.of(self.registries[side]._entries[entity_id])
            assert made.status == "tombstone"
            assert made.hlc > item.hlc
            self.models[side].items[entity_id] = made
            self.models[side].made_here.add(entity_id)

    @rule(side=SIDES, fields=wires(), age=AGES)
    def merge(self, side, fields, age):
        made = self.entry(fields, age)
        expected = self.models[side].merge(Item.of(made), self.now)
        assert self.registries[side].merge_entry(made) is expected
        self.adopt_defended()

    @rule(side=SIDES, found=st.lists(st.tuples(wires(), AGES), max_size=3))
    def receive(self, side, found):
        made = [self.entry(fields, age) for fields, age in found]
        for each in made:
            self.models[side].merge(Item.of(each), self.now)
            gossip(self.registries[side], each, sender="z")
            self.adopt_defended()

    @rule(side=SIDES)
    def clean(self, side):
        self.gone += [(each, Item.of(each)) for each in self.registries[side]._entries.values()][:2]
        foreign = {each for each in self.models[side].items if self.is_foreign(side, each)}
        assert self.registries[side].cleanup_expired() == self.models[side].cleanup(self.now)
        self.replaced |= {(side, each) for each in foreign - self.models[side].items.keys()}
        stored = [id(each) for each in self.registries[side]._entries.values()]
        self.gone = [(each, item) for each, item in self.gone if id(each) not in stored][-5:]

    @rule(step=st.sampled_from([0.5, 40, 119, 600]))
    def wait(self, step):
        self.clock.advance(step)

    @rule(starts=SIDES)
    def exchange(self, starts):
        self.registries[starts]._known_nodes = [self.registries[1 - starts].node_id]
        for _ in range(2):  # the second one for what changed while it was exchanged
            exchange(self.models[starts], self.models[1 - starts], self.now)
            asyncio.run(self.registries[starts]._do_gossip_round())
            self.adopt_defended()
        for model, registry in zip(self.models, self.registries, strict=True):
            model.refused = rejected(
                registry
            )  # which copies of equal entries are sent besides is not the model's affair

    # -- what callers do to v1.2's attributes

    @rule(side=SIDES, fields=wires(), age=AGES)
    def put(self, side, fields, age):
        made = self.entry(fields, age)
        self.models[side].items[made.entity_id] = Item.of(made)
        self.models[side].made_here.discard(made.entity_id)
        self.registries[side]._entries[made.entity_id] = made
        assert self.registries[side]._entries[made.entity_id] is made
        if made.node_id == self.registries[side].node_id:
            self.registered[side, made.entity_id] = made
            self.replaced.discard((side, made.entity_id))

    @rule(side=SIDES, entity_id=IDS)
    def delete(self, side, entity_id):
        found, item = self.stored(side, entity_id)
        if item is None:
            with pytest.raises(KeyError):
                del self.registries[side]._entries[entity_id]
            return
        del self.registries[side]._entries[entity_id]
        self.registered.pop((side, entity_id), None)
        self.heard.pop((side, entity_id), None)
        self.models[side].remove(entity_id)
        self.gone.append((found, Item.of(found)))
        assert Item.of(found).comparable() == item.comparable()

    @rule(side=SIDES, entity_id=IDS, age=AGES)
    def assign_heartbeat(self, side, entity_id, age):
        found, item = self.stored(side, entity_id)
        if item is not None:
            found.last_heartbeat = item.last_heartbeat = self.now - timedelta(seconds=age)

    @rule(side=SIDES, entity_id=IDS, version=st.integers(0, 9))
    def assign_version(self, side, entity_id, version):
        found, item = self.stored(side, entity_id)
        if item is not None:
            found.version = item.version = version

    @rule(
        side=SIDES,
        entity_id=IDS,
        change=st.one_of(
            st.tuples(st.just("endpoint"), st.sampled_from(["http://1", "http://moved"])),
            st.tuples(st.just("capabilities"), CAPABILITIES),
            st.tuples(st.just("signature"), st.sampled_from([None, "s", "t"])),
            st.tuples(st.just("node_id"), st.sampled_from(["here", "there", "z"])),
            st.tuples(st.just("status"), st.sampled_from(["active", "tombstone"])),
            st.tuples(st.just("clock"), CLOCKS),
            st.tuples(st.just("hlc"), HLCS),
        ),
    )
    def assign(self, side, entity_id, change):
        found, item = self.stored(side, entity_id)
        if item is None:
            return
        name, value = change
        if name == "clock":
            found.vector_clock = VectorClock(dict(value))
        else:
            setattr(found, name, EntryStatus(value) if name == "status" else value)
        setattr(item, name, value)
        self.adopt_stamp(side, found, item)

    @rule(side=SIDES, entity_id=IDS, names=CAPABILITIES, node=st.sampled_from(["here", "z"]), count=st.integers(0, 5))
    def change_in_place(self, side, entity_id, names, node, count):
        found, item = self.stored(side, entity_id)
        if item is None:
            return
        for name in names:
            (found.capabilities.remove if name in found.capabilities else found.capabilities.append)(name)
            (item.capabilities.remove if name in item.capabilities else item.capabilities.append)(name)
        if count:
            found.vector_clock.clocks[node] = item.clock[node] = count
        self.adopt_stamp(side, found, item)

    @rule(side=SIDES, entity_id=IDS)
    def hold(self, side, entity_id):
        found = self.registries[side]._entries.get(entity_id)
        if found is not None:
            self.held[side, entity_id] = found, found.capabilities

    @rule(side=SIDES, entity_id=IDS, name=NAMES)
    def change_what_was_held(self, side, entity_id, name):
        """It changes the registry as long as the entry is the stored one and the list is the entry's."""
        if (side, entity_id) not in self.held:
            return
        held, names = self.held[side, entity_id]
        found, item = self.stored(side, entity_id)
        live = found is held and held.capabilities is names
        self.gone = [(each, before) for each, before in self.gone if each is not held]
        names.append(name)
        if live:
            item.capabilities.append(name)
            self.adopt_stamp(side, found, item)

    def adopt_defended(self):
        """The stamps that entries of a node got anew: later than those of the copies that they had to win over."""
        for registry, model in zip(self.registries, self.models, strict=True):
            for entity_id, beaten in model.defended.items():
                made = Item.of(registry._entries[entity_id])
                assert made.hlc > beaten
                item = model.items[entity_id]
                item.hlc, item.version, item.clock = made.hlc, made.version, made.clock
            model.defended.clear()

    def adopt_stamp(self, side, found, item):
        """A changed entry of this node may have got a later stamp, or the change would lose against older copies."""
        self.registries[side].find_by_capability("cap")
        if item.node_id == self.models[side].node_id:
            assert tuple(found.hlc) >= item.hlc
            item.hlc = tuple(found.hlc)

    # -- always

    @invariant()
    def every_entry_is_the_models(self):
        for registry, model in zip(self.registries, self.models, strict=True):
            stored = {entity_id: Item.of(each).comparable() for entity_id, each in registry._entries.items()}
            assert stored == {entity_id: item.comparable() for entity_id, item in model.items.items()}
            assert list(stored) == list(model.items)
            assert rejected(registry) == model.refused

    @invariant()
    def every_index_is_true(self):
        for registry in self.registries:
            check(registry)

    @invariant()
    def what_is_gone_stays_readable(self):
        for each, item in self.gone:
            assert Item.of(each) == item


def test_random_operations():
    run_state_machine_as_test(RegistryMachine, settings=settings(max_examples=25, stateful_step_count=30))


@pytest.mark.soak
@pytest.mark.parametrize("number", range(10))
def test_random_operations_for_long(number):
    machine = seed(number)(type("SeededMachine", (RegistryMachine,), {}))
    run_state_machine_as_test(machine, settings=settings(max_examples=300, stateful_step_count=60))
