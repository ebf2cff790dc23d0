"""Native code reads the same items from a dict, whatever its order, history and type of keys."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest
from hop_nodes import forwarded
from router_peers import Peers, router_for

from peercore import _core, cbor
from peercore.services.message_router import RoutingStrategy
from peercore.services.multi_hop_router import MultiHopRouter

Items = dict[Any, Any]
Layout = Callable[[Items], Items]


class Text(str):
    pass


def after(*keys: Any) -> Layout:
    """The items between others that have been deleted."""

    def lay_out(items: Items) -> Items:
        made = dict.fromkeys(keys) | items | {"last": None}
        for key in (*keys, "last"):
            del made[key]
        return made

    return lay_out


def as_attributes(items: Items) -> Items:
    holder = type("Holder", (), {})()
    for name, value in items.items():
        setattr(holder, name, value)
    return vars(holder)


LAYOUTS: dict[str, Layout] = {
    "plain": dict,
    "backwards": lambda items: dict(reversed(items.items())),
    "keys not interned": lambda items: {key.encode().decode(): value for key, value in items.items()},
    "keys of a subclass": lambda items: {Text(key): value for key, value in items.items()},
    "with gaps": after("first"),
    "once had a number as key": after(1),
    "keys shared with a class": as_attributes,
}
layouts = pytest.mark.parametrize("lay_out", LAYOUTS.values(), ids=LAYOUTS)


@layouts
@pytest.mark.parametrize("items", [{}, {"one": 1, "zwölf": [12], "none": None}])
def test_codecs(lay_out: Layout, items: Items) -> None:
    value = lay_out({"inner": lay_out(items)})
    assert _core.json_body(value) == json.dumps(value).encode()
    assert cbor.encode(value) == cbor.encode({"inner": items})


@layouts
async def test_a_routed_message(lay_out: Layout) -> None:
    service = Peers("b")
    result = await router_for(service).route_message(lay_out({"nonce": "n", "msg_type": "note"}), target="b")
    assert (result.message_id, service.sent[0][1]) == ("n", "note")


@layouts
@pytest.mark.parametrize("arrived", [True, False])
async def test_the_answers_to_a_broadcast(lay_out: Layout, arrived: bool) -> None:
    service, answers = Peers(), lay_out({"b": True, "c": arrived, "d": True})
    service.broadcast_message = lambda *_: answers
    result = await router_for(service).route_message({}, RoutingStrategy.BROADCAST)
    assert result.recipients == [peer for peer in answers if answers[peer]]


@layouts
async def test_a_forwarded_message(lay_out: Layout) -> None:
    message, queues = forwarded("0123456789abcdef"), []
    for each in (message, lay_out(message | {"forward": lay_out(message["forward"])})):
        router = MultiHopRouter("relay", clock=lambda: 1.7e9)
        router.add_route("d", "c", 1, ["c"])
        assert await router.handle_incoming_message("a", each)
        queues.append(dict(router._message_queue))
    assert queues[0] == queues[1] != {}
