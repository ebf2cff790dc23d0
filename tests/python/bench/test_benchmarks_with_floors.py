"""The benchmarks that run through `benchmarks.floors`."""

import subprocess
import sys
from pathlib import Path

import pytest

import peercore
from benchmarks import floors
from benchmarks.connection_pool import broadcast, new_peers
from benchmarks.message_router import choice_cost, compat, dispatch, large_fleet, waits
from benchmarks.persistent_offline_queue import postponed
from benchmarks.real_payloads import dispatch as real_payloads
from benchmarks.real_payloads import payloads, scrape, served
from peercore.bench.report import compared
from peercore.bench.scale import QUICK


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.usefixtures("nginx_server")
@pytest.mark.parametrize(
    "module",
    [broadcast, compat, dispatch, large_fleet, new_peers, postponed, scrape, waits],
    ids=lambda module: module.__name__,
)
def test_a_quick_run_prints_the_rows(module):
    command = [sys.executable, "-m", module.__name__, "--quick"]
    printed = subprocess.check_output(command, cwd=Path(floors.__file__).parents[1], text=True, timeout=120)
    assert all(name in printed for name in module.FLOORS)


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.usefixtures("nginx_server")
def test_a_quick_run_of_the_router_beside_itself_prints_the_rows(capsys):
    assert choice_cost.main([str(Path(peercore.__file__).parents[1]), "--quick"]) is None
    printed = capsys.readouterr().out
    assert all(name in printed for name in choice_cost.ROWS)


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.usefixtures("nginx_server")
@pytest.mark.parametrize(
    ("words", "rows"), [([], real_payloads.WORKLOADS), (["--sizes", ", 10 kB"], real_payloads.SIZES[1::5])]
)
def test_a_quick_run_of_real_payloads_prints_the_rows(words, rows, capsys):
    for peer in ("orjson", "pyreqwest"):  # orjson has no wheel, and the tests must not need Rust
        pytest.importorskip(peer, reason="it is in the `bench` extra")
    assert real_payloads.main([*words, "--quick"]) is None
    printed = capsys.readouterr().out
    assert all(f"| {row.name} |" in printed for row in rows)


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.usefixtures("nginx_server")
def test_a_quick_run_of_the_gateways_on_uvicorn_prints_the_rows(capsys):
    for peer in ("orjson", "pyreqwest", "httptools"):
        pytest.importorskip(peer, reason="it is in the `bench` extra")
    assert served.main(["--quick"]) is None
    printed = capsys.readouterr().out
    assert all(name in printed for name in served.FLOORS)


@pytest.mark.parametrize("generate", payloads.KINDS.values(), ids=payloads.KINDS)
def test_a_payload_has_its_size_and_depends_only_on_its_seed(generate):
    assert payloads.size_of(generate(50_000)) == pytest.approx(50_000, rel=0.02)
    assert generate(5000, seed=1) == generate(5000, seed=1) != generate(5000, seed=2)


def test_without_haproxy_the_waits_are_not_measured(monkeypatch, capsys):
    def program(name):
        raise FileNotFoundError(name)

    monkeypatch.setattr(waits, "program", program)
    monkeypatch.setattr(floors, "run_scale", lambda is_quick: QUICK)
    assert waits.main([]) == f"not measured, or below the floor: {'; '.join(waits.FLOORS)}"
    assert "not installed" in capsys.readouterr().err


def test_a_full_run_names_the_rows_that_are_slow_or_missing(monkeypatch):
    samples = {"peercore": [2.0], "other": [1.0]}
    rows = [compared("fast", "other", samples), compared("slow", "other", samples), compared("missing", "?", samples)]
    monkeypatch.setattr(floors, "run_scale", lambda is_quick: QUICK)

    def run(*words):
        return floors.run_with_floors("some", lambda *_: rows, {"fast": 0.5, "slow": 0.6, "missing": 0}, list(words))

    assert run() == "not measured, or below the floor: slow; missing"
    assert run("--quick") is None
    assert run("--other") == "usage: python -m some [--quick]"
