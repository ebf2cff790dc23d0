"""The act `privacy`: it checks itself, and says what went wrong."""

from __future__ import annotations

import json
from typing import Any

import pytest

from peercore.demo import privacy

HEARD = {str(number): 1 for number in range(1, privacy.REQUESTS + 1)}


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({}, None),
        ({"answered": 390}, "10 requests got no correct response"),
        ({"heard": {**HEARD, "7": 2}}, "1 requests were duplicated"),
        ({"senders": ["", "alice"]}, "bob knows the sender"),
        ({"met": True}, "had a direct link"),
    ],
    ids=["fine", "unanswered", "twice", "known", "met"],
)
def test_the_privacy_act_checks_itself(changes: dict[str, Any], says: str | None) -> None:
    whole = {"answered": privacy.REQUESTS, "heard": HEARD, "senders": [""], "met": False, "seconds": 1.0}
    act = privacy.Privacy(**{**whole, **changes})
    assert act.problems() == [] if says is None else says in " ".join(act.problems())
    assert json.loads(json.dumps(act.as_dict()))["problems"] == act.problems()
