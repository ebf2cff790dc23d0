"""The first attempt of an HTTP request is written in C++ and in Python. `both_paths` runs a test against each."""

from collections import Counter

import pytest

from peercore.services.connection_pool import PooledConnectionManager


@pytest.fixture(params=["fast path", "Python path"])
def both_paths(request, monkeypatch):
    """Run a test with the fast path on and off, and fail it if any of its requests began on the other path.

    The value counts the manager's calls: `_perform` begins a request in Python, `_continue` takes one over from the
    fast path, and `_publish` offers a peer to the fast path.
    """
    calls = Counter()

    def count_calls(name):
        method = getattr(PooledConnectionManager, name)

        def counted(*arguments):
            calls[name] += 1
            return method(*arguments)

        monkeypatch.setattr(PooledConnectionManager, name, counted)

    for name in ("_perform", "_continue", "_publish"):
        count_calls(name)
    if request.param == "fast path":
        yield calls
        assert calls["_publish"], "no peer was offered to the fast path"
        assert not calls["_perform"], "a request began in Python"
    else:
        monkeypatch.setattr(PooledConnectionManager, "_publish", lambda manager, peer: None)
        yield calls
        assert calls["_perform"], "no request began in Python"
        assert not calls["_continue"], "a request began on the fast path"
