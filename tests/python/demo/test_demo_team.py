"""The act `team`: it plays, with the MCP SDK and without, and checks itself."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from peercore.demo import team
from peercore.demo.stage import Stage

MISSED = [f"ann: {text}" for text in team.MISSED]
HEARD = {
    "ann": ["ben: ready", "cleo: ready too"],
    "ben": ["ann: hello, team", "cleo: ready too"],
    "cleo": ["ann: hello, team", "ben: ready", *MISSED],
}
FINE = team.Team({"ben": 5, "cleo": 5}, "cleo", {"cleo": 10}, HEARD, MISSED)


def test_the_team_outlives_a_provider_and_the_seed(tmp_path: Path) -> None:
    result = team.play(Stage(tmp_path, print))
    assert result.problems() == []
    assert result.by_sdk == ("cleo" if sys.version_info >= (3, 11) else None)
    assert result.figures() == {"calls": 20, "failed": 0, "missed_messages_delivered": 3}
    assert json.loads(json.dumps(result.as_dict()))["caught_up"][-3:] == MISSED


@pytest.mark.slow
def test_without_mcp_the_tool_is_a_function(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['mcp'] = None")
    path = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))
    command = [sys.executable, "-m", "peercore", "demo", "team"]
    said = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": path}, text=True)
    assert "plain function" in said
    assert "peercore[mcp]" in said


def test_a_last_message_may_come_again() -> None:
    assert replace(FINE, caught_up=["cleo: ready too", *MISSED]).problems() == []


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"before": {"ben": 10}}, "did not share the calls: 10 by ben"),
        ({"by_sdk": "ben"}, "mcp.Client called cleo, and got ben"),
        ({"after": {"cleo": 9, "an error": 1}}, "1 by an error"),
        ({"heard": {**HEARD, "ann": ["ben: ready"]}}, "ann heard"),
        ({"caught_up": MISSED[1:]}, "after its restart"),
        ({"caught_up": MISSED[::-1]}, "after its restart"),
        ({"caught_up": [MISSED[0], *MISSED]}, "after its restart"),
    ],
)
def test_the_act_checks_itself(changes: dict[str, Any], says: str) -> None:
    (problem,) = replace(FINE, **changes).problems()
    assert says in problem
