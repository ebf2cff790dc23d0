"""Benchmarks refuse to measure a build that is not optimized."""

import pytest

from benchmarks.run_scale import run_scale
from peercore import _core
from peercore.bench.scale import QUICK
from peercore.cli import main


@pytest.fixture(autouse=True)
def _development_build(monkeypatch):
    info = _core.build_info() | {"build_type": "Development"}
    monkeypatch.setattr(_core, "build_info", lambda: info)


@pytest.mark.parametrize("options", [[], ["--short"]])
def test_the_command_says_how_to_get_an_optimized_build(capsys, options):
    with pytest.raises(SystemExit) as exited:
        main(["bench", *options])
    assert exited.value.code == 2
    assert "make package" in capsys.readouterr().err


def test_the_other_benchmarks_allow_only_a_smoke_test():
    assert run_scale(is_quick=True) == QUICK
    with pytest.raises(SystemExit, match="make package"):
        run_scale(is_quick=False)
