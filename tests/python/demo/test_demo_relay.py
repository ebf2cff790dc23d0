"""The act `relays`: it checks itself, and says what went wrong."""

from __future__ import annotations

import json
from typing import Any

import pytest

from peercore.demo import relay

ALL = list(range(relay.MESSAGES))


def an_act(**changes: Any) -> relay.Relay:
    """An act in which all went well, but for `changes`."""
    return relay.Relay(**{"confirmed": relay.MESSAGES, "received": ALL, "early": 10, "seconds": 3.0, **changes})


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({}, None),
        ({"confirmed": relay.MESSAGES - 2}, "2 messages were not acknowledged"),
        ({"received": ALL[1:]}, "1 messages never arrived"),
        ({"received": [*ALL, 5]}, "1 messages were duplicated"),
    ],
)
def test_the_relays_act_checks_itself(changes: dict[str, Any], says: str | None) -> None:
    act = an_act(**changes)
    assert act.problems() == ([says] if says else [])
    assert json.loads(json.dumps(act.as_dict()))["problems"] == act.problems()
