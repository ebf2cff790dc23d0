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

pytestmark = pytest.mark.integration

MISSED = [f"ann: {text}" for text in team.MISSED]
HEARD = {
    "ann": ["ben: ready", "cleo: ready too"],
    "ben": ["ann: hello, team", "cleo: ready too"],
    "cleo": ["ann: hello, team", "ben: ready", *MISSED],
}
TASK = {"words": 600, "by": "cleo", "attempt": 2}
PAGES = {f"page {number}": name for number, name in enumerate(["ben"] * 3 + ["cleo"] * 3, 1)}
SPACE = dict.fromkeys(("ann", "ben", "cleo"), PAGES)
FINE = team.Team({"ben": 5, "cleo": 5}, "cleo", {"cleo": 10}, HEARD, MISSED, TASK, SPACE)


@pytest.mark.extended
def test_the_team_outlives_a_worker_and_the_founder(tmp_path: Path) -> None:
    result = team.play(Stage(tmp_path, print))
    assert result.problems() == []
    assert result.by_sdk == "cleo"
    assert result.figures() == {
        "calls": 20,
        "failed": 0,
        "missed_messages_delivered": 3,
        "task_resumed": 1,
        "equal_copies_of_the_space": 3,
    }
    printed = json.loads(json.dumps(result.as_dict()))
    assert (printed["caught_up"][-3:], printed["task"], printed["space"]) == (MISSED, TASK, SPACE)
    assert printed.keys() >= {"killed", "before", "by_sdk", "after", "heard", "caught_up", "problems"}  # as in 0.6.0


@pytest.mark.extended
@pytest.mark.slow
def test_without_mcp_the_tool_is_a_function(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['mcp'] = None")
    path = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))
    command = [sys.executable, "-m", "peercore", "demo", "team"]
    said = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": path}, text=True)
    assert "Running the tool without MCP" in said
    assert "peercore[mcp]" in said


def test_a_last_message_may_come_again() -> None:
    assert replace(FINE, caught_up=["cleo: ready too", *MISSED]).problems() == []


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"before": {"ben": 10}}, "were not load-balanced: 10 by ben"),
        ({"by_sdk": "ben"}, "mcp.Client called cleo, and got ben"),
        ({"after": {"cleo": 9, "an error": 1}}, "1 by an error"),
        ({"heard": {**HEARD, "ann": ["ben: ready"]}}, "ann received the wrong group messages"),
        ({"caught_up": MISSED[1:]}, "after its restart"),
        ({"caught_up": MISSED[::-1]}, "after its restart"),
        ({"caught_up": [MISSED[0], *MISSED]}, "after its restart"),
        ({"task": {**TASK, "words": 300}}, "the task returned"),
        ({"task": {**TASK, "attempt": 3}}, "the task returned"),
        ({"space": {**SPACE, "ben": {"page 1": "ben"}}}, "ben's replica of the space"),
        ({"space": {**SPACE, "ann": dict.fromkeys(PAGES, "cleo")}}, "ann's replica of the space"),
    ],
)
def test_the_act_checks_itself(changes: dict[str, Any], says: str) -> None:
    (problem,) = replace(FINE, **changes).problems()
    assert says in problem
