"""`peercore.errors` has the packages' own classes."""

import importlib

import pytest

from peercore import errors


@pytest.mark.parametrize("name", ["agents", "groups", "mailbox", "node.errors", "queue.errors", "topics"])
def test_it_has_every_error_of(name):
    classes = [each for each in vars(importlib.import_module(f"peercore.{name}")).values() if isinstance(each, type)]
    found = [each for each in classes if issubclass(each, Exception)]
    assert found
    assert [getattr(errors, each.__name__) for each in found if each.__name__ in errors.__all__] == found
