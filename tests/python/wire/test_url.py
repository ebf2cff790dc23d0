"""The one URL parser, beside yarl, which reads aiohttp's URLs."""

import sys

import pytest
import yarl

from peercore import Identity, Node
from peercore.base.url import Url, ascii_url, parse_url, scheme_of


@pytest.mark.parametrize(
    "text",
    [
        *("HTTPS://Peer.Example/", "http://h:/", "wss://h?a=//b", "http://a:b@c@h:81#@i", "http://[2001:DB8::1]:81"),
        *("http://h./", "http://Bücher.de/ü", "http://faß.de", "http://ü@a_ü.de:81", "http://\uff45xample\u3002com"),
    ],
)
def test_scheme_host_and_port_are_yarls(text: str) -> None:
    ours, theirs = parse_url(text), yarl.URL(text)
    assert (ours.scheme, ours.host, ours.port) == (theirs.scheme, theirs.raw_host, theirs.port)


@pytest.mark.parametrize(
    "text", ["h:80", "http://", "http://a\\@b", "http://a\uff0fb", "http://a\uff20b", "http://\udc80", "tcp://h:x"]
)
def test_what_has_no_clear_host_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"URL|surrogate"):
        parse_url(text)


def test_the_parts() -> None:
    assert parse_url("https://me:p%40@H.:81/a?b#c") == Url("https", "me:p%40", "h.", 81, "h", "", "/a?b#c")
    assert parse_url("HTTP+unix://%2Frun%2FApp/v1").unix_path == "/run/App"
    assert parse_url("unix:///run/node") == Url("unix", "", "", 0, "", "", "/run/node")
    assert [scheme_of(text) for text in ("TLS://h:1", "h:80", "/a?b=http://c", "")] == ["tls", "", "", ""]


def test_only_the_host_is_encoded() -> None:
    assert ascii_url("//ü@ü.de/ü") == "//ü@xn--tda.de/ü"
    assert ascii_url("/ü?a=http://ü.de") == "/ü?a=http://ü.de"


def test_without_the_idna_package_no_name_leads_to_another_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "idna", None)
    assert parse_url("http://Bücher.de").host == "xn--bcher-kva.de"
    with pytest.raises(ValueError, match="ASCII"):
        parse_url("http://faß.de")


async def test_a_node_reads_schemes_in_any_case() -> None:
    async with Node(Identity.create()) as one, Node(Identity.create()) as other:
        one.add_peer("old", "HTTP://127.0.0.1:1")
        assert await one.dial(other.addresses[0].upper()) == other.peer_id
        assert "old" in one.peers
