"""Raising the limit on open files where the hard limit is infinite, as on macOS."""

import resource

import pytest

from peercore.base import open_files

INFINITE = (1 << 63) - 1


@pytest.mark.parametrize(("soft", "raised"), [(256, 10_240), (20_000, 20_000)])
def test_a_refused_hard_limit_gives_way_to_a_lower_one(soft: int, raised: int, monkeypatch: pytest.MonkeyPatch) -> None:
    limits = [soft, INFINITE]

    def set_limit(_: int, wanted: tuple[int, int]) -> None:
        if wanted[0] > 24_576:
            raise ValueError("current limit exceeds maximum limit")
        limits[:] = wanted

    monkeypatch.setattr(open_files, "_inherited", None)
    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(limits))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    open_files.raise_limit()
    assert limits == [raised, INFINITE]
