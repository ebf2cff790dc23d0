"""A plug-in for pytest on the POSIX build: skips the tests of unported features, and hides Linux from the others."""

import os
import sys
import tempfile
from collections.abc import Generator

import pytest

from tests.plugins import hidden_linux

_FOLDER = pytest.StashKey[str]()


def pytest_configure(config: pytest.Config) -> None:
    # Each of xdist's workers has its own directory, so that a violation fails the test that caused it.
    folder = tempfile.TemporaryDirectory(prefix="hidden-linux-")
    config.add_cleanup(folder.cleanup)
    config.stash[_FOLDER] = folder.name
    hidden_linux.prepare(folder.name)
    # The .pth file has loaded its own copy of the module if pytest or xdist has started this process.
    sys.modules.get("hidden_linux", hidden_linux).hide()


def pytest_unconfigure() -> None:
    os.environ.pop(hidden_linux.VARIABLE, None)


def pytest_itemcollected(item: pytest.Item) -> None:
    if marker := item.get_closest_marker("linux_only"):
        (feature,) = marker.args
        item.add_marker(pytest.mark.skip(reason=f"{feature} is not available in the POSIX build"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Fail a test after a violation. One during the collection fails the first test."""
    try:
        return (yield)
    finally:
        if violations := hidden_linux.take_violations(item.config.stash[_FOLDER]):
            pytest.fail(violations)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from pytest_runtest_call(item))
