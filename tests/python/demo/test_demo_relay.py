"""The demonstration's fifth act: it checks itself, and says what went wrong."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from peercore.demo import relay
from peercore.demo.stage import Stage

ALL = list(range(relay.MESSAGES))


def an_act(**changes: Any) -> relay.Relay:
    """An act in which all went well, but for `changes`."""
    return relay.Relay(**{"confirmed": relay.MESSAGES, "received": ALL, "early": 10, "seconds": 3.0, **changes})


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({}, None),
        ({"confirmed": relay.MESSAGES - 2}, "2 messages were not confirmed"),
        ({"received": ALL[1:]}, "1 messages never arrived"),
        ({"received": [*ALL, 5]}, "1 messages came twice"),
    ],
)
def test_the_fourth_act_checks_itself(changes: dict[str, Any], says: str | None) -> None:
    act = an_act(**changes)
    assert act.problems() == ([says] if says else [])
    assert json.loads(json.dumps(act.as_dict()))["problems"] == act.problems()


def test_messages_survive_the_relay_that_had_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay, "MESSAGES", 300)
    monkeypatch.setattr(relay, "_DOWN_S", 0.1)
    said: list[str] = []
    stage = Stage(tmp_path, said.append)
    act = relay.play(stage)
    assert act.problems() == []
    assert {name: figures()["state"] for name, figures in stage.cast.items()}["relay"] == "back"
    assert len(said) == 2
