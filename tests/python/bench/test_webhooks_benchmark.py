"""`python -m benchmarks.webhooks`."""

import json

import pytest

from benchmarks import last_release
from benchmarks.webhooks import release
from benchmarks.webhooks.__main__ import TARGETS, main, measure, verdict
from benchmarks.webhooks.parts import HANDWRITTEN, PARTS
from benchmarks.webhooks.workloads import BACKLOG, FEW, LIVE, ON_UVLOOP, PAYLOAD, WEBHOOKS, WORKLOADS
from peercore.bench.report import compared
from peercore.bench.scale import QUICK


@pytest.mark.extended
@pytest.mark.slow
@pytest.mark.usefixtures("nginx_server")
@pytest.mark.parametrize("on_uvloop", [False, True])
def test_a_quick_run_measures_every_webhook_and_every_target(on_uvloop):
    for peer in ("orjson", "pyreqwest") if on_uvloop else ():
        pytest.importorskip(peer, reason="it is in the `bench` extra")
    parts = {name: part for name, part in PARTS.items() if (name in ON_UVLOOP) == on_uvloop}
    others = PARTS.keys() - parts.keys()
    measured = {(row.name, row.opponent) for row in measure(parts, QUICK) if row.ratio}
    assert measured >= {(name, opponent) for name, opponent in TARGETS if name not in others}
    assert {name for name, _ in measured} >= WEBHOOKS.keys() - others


@pytest.mark.released
def test_every_workload_runs_on_the_release():
    assert [row.name for row in release.measure(WORKLOADS, last_release.FOLDER, QUICK) if row.ratio] == list(WORKLOADS)


@pytest.mark.usefixtures("nginx_server")
def test_a_key_selects_its_row(capsys):
    assert main(["backlog", "--quick"]) is None
    printed = capsys.readouterr().out
    assert [name for name in WORKLOADS if name in printed] == [BACKLOG]
    assert "baseline" not in printed


def test_an_unknown_row_is_named(capsys):
    with pytest.raises(SystemExit):
        main(["memory"])
    assert "no row 'memory' without --release" in capsys.readouterr().err


def test_only_a_row_below_its_floor_fails():
    def row(name, share_of_floor):
        theirs = TARGETS[name, HANDWRITTEN].floor * share_of_floor
        return compared(name, HANDWRITTEN, {"peercore": [1.0], HANDWRITTEN: [theirs]})

    assert verdict([row(LIVE, 1.0)]) is None
    assert verdict([row(LIVE, 1.0), row(FEW, 0.99)]) == f"below the floor: {FEW} ({HANDWRITTEN})"


def test_the_payload_has_200_bytes():
    assert len(json.dumps(PAYLOAD)) == 200
