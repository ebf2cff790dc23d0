"""What the demonstration shows: who is on the stage, as it changes, and what was promised and seen at the end."""

from __future__ import annotations

import io
import json
import os
import pty
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from demo_processes import alive, children, until
from rich.console import Console

from peercore.cli import main
from peercore.demo import acts, switch, traffic, view
from peercore.demo.process import deferred_interrupt
from peercore.demo.stage import Stage


def screen(**options: Any) -> tuple[Console, io.StringIO]:
    """A console of 80 columns, and what is printed on it."""
    file = io.StringIO()
    return Console(file=file, width=80, highlight=False, **options), file


def test_a_terminal_sees_changes_as_they_happen(tmp_path: Path) -> None:
    console, shown = screen(force_terminal=True)
    stage = Stage(tmp_path, console.print, watched=True)
    figures: dict[str, object] = {"state": "asleep"}
    with view.live(stage, console):
        stage.cast["sleeper"] = lambda: figures
        until(lambda: "asleep" in shown.getvalue(), "the first state")
        figures = {"state": "awake", "received": 1234}
        until(lambda: "1,234" in shown.getvalue(), "the next one")


def test_without_a_terminal_there_is_no_live_view(tmp_path: Path) -> None:
    console, shown = screen()
    with view.live(Stage(tmp_path, console.print), console):
        pass
    assert shown.getvalue() == ""


def test_the_abuse_act_s_table_fits() -> None:
    clients = traffic.cast()
    for client in clients:
        client.sent = client.refused = 5400  # the most that a run of 90 s comes to
    console, shown = screen()
    console.print(view.clients(traffic.Traffic(clients, 90.0, 1)))
    assert "20/s fake logins" in shown.getvalue()
    assert "…" not in shown.getvalue()


class Played(NamedTuple):
    """The result of an act that has nothing to it."""

    wrong: list[str]

    def problems(self) -> list[str]:
        return self.wrong

    def success(self) -> str:
        return "all went well"

    def figures(self) -> dict[str, float]:
        return {"sent": 2000, "lost": len(self.wrong), "seconds_to_notice_the_kill": 2.7}

    def as_dict(self) -> dict[str, Any]:
        return {"problems": self.wrong}


@pytest.mark.parametrize(("wrong", "verdict"), [([], "OK all checks passed"), (["1 is lost"], "FAILED sleep")])
def test_the_summary_tells_what_was_seen(wrong: list[str], verdict: str) -> None:
    program = (
        acts.Act("abuse", "", "only abusers are throttled", lambda stage: Played([])),
        acts.Act("sleep", "offline", "queued messages are delivered", lambda stage: Played(wrong)),
    )
    console, shown = screen()
    outcome = acts.play(program, console, compare=False)
    assert outcome["ok"] is outcome["offline"]["ok"] is not wrong
    assert outcome["summary"]["abuse"]["ok"] is True
    assert outcome["summary"]["sleep"] == {
        "ok": not wrong,
        "promised": "queued messages are delivered",
        "seen": Played(wrong).figures(),
    }
    assert f"2,000 sent, {len(wrong)} lost" in shown.getvalue()
    assert shown.getvalue().splitlines()[-1].startswith(verdict)


def test_json_takes_the_place_of_what_is_shown(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    act = acts.Act("sleep", "offline", "queued messages are delivered", lambda stage: Played([]))
    monkeypatch.setattr(acts, "program", lambda seconds: (act,))
    with pytest.raises(SystemExit) as ended:
        main(["demo", "--json"])
    assert ended.value.code == 0
    printed, errors = capsys.readouterr()
    assert errors == ""
    assert json.loads(printed)["summary"]["sleep"]["ok"] is True


@pytest.mark.parametrize(("names", "played"), [([], ["one", "two"]), (["two", "one", "two"], ["two", "one"])])
def test_acts_are_chosen_by_name(
    names: list[str], played: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    program = tuple(acts.Act(name, name, "nothing", lambda stage: Played([])) for name in ("one", "two"))
    monkeypatch.setattr(acts, "program", lambda seconds: program)
    with pytest.raises(SystemExit):
        main(["demo", *names])
    titles = [line for line in capsys.readouterr().out.splitlines() if line.startswith("Act ")]
    assert titles == [f"Act {number} of 2, {name}: nothing" for number, name in enumerate(played, 1)]


@pytest.mark.parametrize("wrong", [[], ["1 is lost"]])
def test_only_a_success_ends_with_what_to_do_next(
    wrong: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(acts, "program", lambda seconds: (acts.Act("one", "one", "", lambda stage: Played(wrong)),))
    with pytest.raises(SystemExit):
        main(["demo"])
    assert ("peercore bench --short" in capsys.readouterr().out) == (not wrong)


@pytest.mark.parametrize("page", ["README.md", "docs/services/switch_a_stack.md"])
def test_the_run_command_agrees_with_the_manual(
    page: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(acts, "program", lambda seconds: (acts.Act("one", "one", "", lambda stage: Played([])),))
    with pytest.raises(SystemExit):
        main(["demo"])
    recommended = capsys.readouterr().out
    documented = (Path(__file__).parents[3] / page).read_text(encoding="utf-8")
    for text in (documented, recommended, switch._RUN):
        first_command = re.findall(r"peercore run\b.*", text)[0]
        assert first_command.startswith("peercore run --compat v1.2")
    assert "peercore doctor PATH/TO/APP" in recommended


def test_the_summary_shows_labels_instead_of_json_keys() -> None:
    console, shown = screen()
    console.print(view.summary({"sleep": {"ok": True, "promised": "", "seen": {"sent": 5, "doubled": 0}}}))
    assert "5 sent, 0 duplicates" in shown.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize(("act", "sight"), [("abuse", "flood"), ("relays", "killed")])
def test_ctrl_c_leaves_the_terminal_as_it_was(act: str, sight: str) -> None:
    terminal, end = pty.openpty()
    environment = {**os.environ, "TERM": "xterm", "COLUMNS": "80", "LINES": "40"}
    command = [sys.executable, "-m", "peercore", "demo", act, "--seconds", "3", "--no-compare"]
    with subprocess.Popen(command, stdin=end, stdout=end, stderr=end, env=environment) as process:
        os.close(end)
        shown = b""
        while sight.encode() not in shown:
            shown += os.read(terminal, 65536)
        started = children(process.pid)
        process.send_signal(signal.SIGINT)
        try:
            while said := os.read(terminal, 65536):
                shown += said
        except OSError:  # how a terminal tells that its other end is closed
            os.close(terminal)
    assert process.returncode == 130
    assert shown.endswith(b"Interrupted. All demo processes were stopped.\r\n")
    assert b"Traceback" not in shown
    assert shown.rindex(b"\x1b[?25h") > shown.rindex(b"\x1b[?25l"), "the cursor is there again"
    assert started
    until(lambda: not any(map(alive, started)), "the end of every process")


def test_ctrl_c_waits_until_a_process_is_known() -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)  # an earlier test may have left an event loop's

    steps = []

    def start() -> None:
        with deferred_interrupt():
            signal.raise_signal(signal.SIGINT)
            steps.append("started")

    with pytest.raises(KeyboardInterrupt):
        start()
    assert steps == ["started"]
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
