"""Optional libraries, and URLs in messages about their servers."""

import importlib

import pytest

from peercore.base.extras import needs_extra
from peercore.base.url import without_credentials


def test_a_missing_library_names_its_extra():
    expected = r"^a Redis store needs the module no_such: pip install 'peercore\[redis\]'$"
    with pytest.raises(ModuleNotFoundError, match=expected), needs_extra("redis", "a Redis store"):
        importlib.import_module("no_such")


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("redis://:secret@host:1/0", "redis://host:1/0"),
        ("nats://secret@host/name", "nats://host/name"),
        ("amqp://user:se/c#r@e?t@host/name", "amqp://host/name"),
        ("postgresql://host/db?user=u&password=se@cret&a=b", "postgresql://host/db?user=u&password=***&a=b"),
        ("user:secret@host", "host"),
        ("unix:///run/a@b", "unix:///run/a@b"),
        ("tcp://[::1]:80", "tcp://[::1]:80"),
    ],
)
def test_credentials_are_left_out_of_a_url(url, shown):
    assert without_credentials(url) == shown


@pytest.mark.parametrize(("version", "cause"), [("1.26.0", "mcp 1.26.0 is too old"), ("2.10.0", "needs the module")])
def test_an_mcp_that_is_too_old_is_named_as_that(monkeypatch, version, cause):
    monkeypatch.setattr("importlib.metadata.version", lambda name: version)
    with pytest.raises(ModuleNotFoundError, match=cause), needs_extra("mcp", "MCP"):
        raise ModuleNotFoundError(name="mcp_types")
