"""Environment variables are read as users mean them, also from an env file with quotes and CRLF."""

import pytest

from peercore.base.variables import unquoted
from peercore.cli import run
from peercore.overlay import children
from peercore.queue.location import DEFAULT_PATH, server_url
from peercore.transports import pipe


@pytest.mark.parametrize(
    ("text", "value"), [("", ""), ('"', '"'), ("''", ""), (' "a b"\r', "a b"), ('"a","b"', '"a","b"'), ("'a\"", "'a\"")]
)
def test_only_quotes_around_the_whole_value_go(text, value):
    assert unquoted(text) == value


def test_the_variables_may_have_quotes(monkeypatch, tmp_path):
    url = "postgresql://db.invalid/agents"
    values = {"MODULES": "registry", "BARE": "0", "COMPAT": "v1.2", "QUEUE_URL": url, "PIPE_BASE": "~/pipes"}
    for name, value in values.items():
        monkeypatch.setenv(f"PEERCORE_{name}", f'"{value}"\r')
    monkeypatch.setenv("HOME", str(tmp_path))
    assert (children.choice(), children.chosen_compat()) == ((("registry",), False), "v1.2")
    assert str(server_url(DEFAULT_PATH)) == url
    assert pipe._path_of("pipe://a/b") == tmp_path / "pipes/a/b"


def test_a_bad_value_is_refused_with_the_variables_name(monkeypatch):
    monkeypatch.setenv("PEERCORE_COMPAT", "1.2")
    with pytest.raises(ValueError, match="PEERCORE_COMPAT must be"):
        children.chosen_compat()


@pytest.mark.parametrize(
    ("option", "url", "cause"),
    [
        ("--queue-url", "postgresql://me:hunter2@x@db/agents", "percent-encode"),
        ("--queue-url", "data/offline_queue.db", "not a URL"),
        ("--queue-url", "mysql://me:hunter2@db/agents", "mysql"),
        ("--limiter-store", "memcached://me:hunter2@db", "memcached"),
    ],
)
def test_run_checks_the_urls_that_it_passes_on(option, url, cause):
    with pytest.raises(run.UsageError, match=f"{option}.*{cause}") as caught:
        run.parse([option, url, "-c", ""])
    assert "hunter2" not in str(caught.value)
    assert run.parse(["--limiter-store", "memory://", "--help"]).kind == "help"
