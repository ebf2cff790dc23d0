"""Request targets and redirects beside those of yarl, which aiohttp sends."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from yarl import URL

from peercore._core import http_redirect, http_request_target

pytestmark = pytest.mark.integration

BASES = [
    "http://h",
    "http://h:8080/api",
    "https://h/a%20b/%2F/c.d",
    "http://h/a/../b",
    "http://[::1]:81/x y".replace(" ", "%20"),
]

PATHS = [
    *("/", "/a", "/a/", "/a//b", "//a", "/a?b=c", "/a?", "/a?b#c", "/a#b?c", "/?", "/#", "?a=b", "/a?b=c&", "/a?&"),
    *("/a b", "/ä/€/😀", "/%41%7e%2f%2F%2b+", "/%", "/%4", "/%zz", "/%%41", "/%C3%A4", "/%c3%28", "/%00", "/%7F%80"),
    *("/.", "/..", "/a/.", "/a/..", "/a/./b/../c", "/../../a", "/%2e%2e/a", "/.../a", "/a.b", "/a/..;x", "/..a/b."),
    *(
        "/a:b@c",
        "/:",
        "/a;b=c,d!e$f'g(h)i*j",
        '/"<>\\^`{|}[]',
        "/a?b c+d%20%2B%26%3d%3B",
        "/a?%41=%zz",
        "/a?b=ä",
        "/a?b?c",
    ),
    *("/a?[]{}|\\^`<>\"'", "/a?b=c;d=e", "/a?=&=", "/a?..", "/a?b/../c", "/a\x01b", "/a\x7f", "/http://x/y", "/a?b=%"),
]

PARAMETERS = [
    [],
    [("a", "b")],
    [("a b", "c d"), ("a b", "")],
    [("a", "+&=;#?/:@%"), ("+&=;#?/:@%", "a")],
    [("ä", "€😀"), ("", "")],
    [("a", '"<>[]{}|\\^`'), ("b", "!$'()*,-._~"), ("c", "%41 %zz")],
    [("a", "line\r\nbreak\x00")],
]


def by_yarl(base: str, path: str, parameters: list[tuple[str, str]]) -> str:
    """Return the target that aiohttp sends for base and path put together."""
    return URL(base + path).extend_query(parameters).raw_path_qs


@pytest.mark.parametrize("base", BASES)
@pytest.mark.parametrize("path", PATHS)
def test_targets_are_those_of_yarl(base: str, path: str) -> None:
    for parameters in PARAMETERS:
        assert http_request_target(base, path, parameters) == by_yarl(base, path, parameters)


TEXT = st.text(st.sampled_from("aZ0%2F2e.. /?&=+;#:@[]\"'\\~ä€\x01\x7f") | st.characters(codec="utf-8"), max_size=12)


@settings(max_examples=300)
@given(base=st.sampled_from(BASES), path=TEXT, parameters=st.lists(st.tuples(TEXT, TEXT), max_size=3))
def test_any_target_is_that_of_yarl(base: str, path: str, parameters: list[tuple[str, str]]) -> None:
    path = "/" + path.translate({ord(c): None for c in "\r\n\t"})
    assert http_request_target(base, path, parameters) == by_yarl(base, path, parameters)


def test_what_yarl_drops_silently_is_refused() -> None:
    for path in ("/a\r\nX: y", "/a\tb", "/a?b\n"):
        with pytest.raises(ValueError, match="line break"):
            http_request_target("http://h", path, [])
    for base in ("http://h\r\n", "ftp://h", "http://", "http://h:0", "http://bücher.de", "h:80"):
        with pytest.raises(ValueError, match=r"URL|host|port"):
            http_request_target(base, "/", [])


LOCATIONS = [
    *("/x", "/x?y=z#f", "x", "x/../y", "../x", "../../../x", "./x", "?x=y", "/x y", "/ä", "//i/x", "http://i", "x;y"),
    *(
        "http://i/../x",
        "https://i:444/x?y",
        "HTTP://I/x",
        "/%41%zz",
        "/a:b",
        "http://i?x",
        "http://h:81/x",
        ".",
        "..",
        "/",
    ),
]


@pytest.mark.parametrize("target", ["/", "/p", "/p/q/", "/p/q/r?s=t/u", "/p+q/r"])
@pytest.mark.parametrize("location", LOCATIONS)
def test_redirects_lead_where_yarl_leads(target: str, location: str) -> None:
    origin, led = http_redirect("http://h:81", target, location)
    expected = URL("http://h:81" + target).join(URL(location))
    assert (origin, led) == (str(expected.origin()), expected.raw_path_qs)


def test_redirects_keep_escapes() -> None:
    """yarl joins the decoded segments of the path: a space would end up in the request line."""
    assert http_redirect("http://h", "/p%20q%2Fr/s", "x") == ("http://h", "/p%20q%2Fr/x")
