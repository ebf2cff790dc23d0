"""What the commands say about the POSIX build."""

import json
import subprocess
import sys

import pytest
import typer

from peercore.base.platform import POSIX, NotPorted
from peercore.cli.failures import reported


def peercore(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", "peercore", *words], capture_output=True, text=True, timeout=60)


def test_an_unported_feature_is_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(typer.Exit) as ended, reported("mesh up"):
        raise NotPorted("QUIC is not available")
    assert ended.value.exit_code == 2
    assert capsys.readouterr().err == "peercore mesh up: QUIC is not available\n"


def test_other_missing_implementations_keep_their_traceback() -> None:
    with pytest.raises(NotImplementedError), reported("mesh worker"):
        raise NotImplementedError


@pytest.mark.skipif(not POSIX, reason="the Linux build serves metrics")
def test_run_refuses_metrics_before_it_starts_the_program() -> None:
    ended = peercore("run", "--metrics", "9464", "-c", "print('started')")
    assert (ended.returncode, ended.stdout) == (2, "")
    (line,) = ended.stderr.splitlines()
    assert line.startswith("peercore run: option --metrics is not available")


def test_doctor_says_whether_the_build_is_experimental() -> None:
    assert ("experimental POSIX build" in peercore("doctor").stdout) == POSIX
    assert bool(json.loads(peercore("doctor", "--json").stdout)["experimental"]) == POSIX
