"""The act `links`: it checks itself, and says what went wrong."""

from __future__ import annotations

import json
from typing import Any

import pytest

from peercore.demo import network
from peercore.demo.linked_agent import Outcome

WAYS = {"writer": "link", "checker": "link", "archive": "HTTP"}


def an_act(ways: dict[str, str] = WAYS, filed: int = network.PIECES, **changes: Any) -> network.Network:
    """An act in which all went well, but for `changes`."""
    whole = {"reports": list(range(network.PIECES)), "answers": network.REQUESTS}
    return network.Network(Outcome(filed, ways, 0.1, 0.5), **{**whole, **changes})


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({}, None),
        ({"ways": {**WAYS, "writer": "HTTP"}}, "'writer': 'HTTP'"),
        ({"filed": network.PIECES - 1}, "1 work items were rejected by archive"),
        ({"reports": list(range(1, network.PIECES))}, "archive is missing 1 work items"),
        ({"reports": [0, *range(network.PIECES)]}, "archive received 1 duplicate work items"),
        ({"answers": 97}, "3 requests from archive got no correct response"),
    ],
    ids=["fine", "way", "refused", "lost", "twice", "unanswered"],
)
def test_the_links_act_checks_itself(changes: dict[str, Any], says: str | None) -> None:
    act = an_act(**changes)
    assert act.problems() == [] if says is None else says in " ".join(act.problems())
    assert json.loads(json.dumps(act.as_dict()))["problems"] == act.problems()
