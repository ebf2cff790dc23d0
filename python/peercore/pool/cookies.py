"""Reads the cookies that a response sets, and adds cookies to requests.

Calls may act for different users, so a jar normally lasts only through the redirects of one call. With
``compat="v1.2"``, the requests to a peer share one, as they did in v1.2's aiohttp session. To keep that session's rules
we use aiohttp's jar. `attempts` calls `store` for a response that sets cookies, and `added_to` before a request.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from typing import Any
lazy from http.cookies import CookieError, Morsel, SimpleCookie

from peercore.base.logs import get_logger
from peercore.base.url import Url, parse_url
from peercore.pool.error_import import import_errors

logger = get_logger(__name__)


class Cookies:
    """Stores what responses set and adds it to requests. aiohttp is imported when the first cookie arrives.

    `jar`: an `aiohttp.CookieJar`, or None until one is needed. `is_shared`: it is a peer's, and not a single call's.
    """

    def __init__(self, *, is_shared: bool = False) -> None:
        self.is_shared = is_shared
        self.jar: Any = None

    async def open_jar(self) -> Any:
        """Return the jar, made at the first call; None without aiohttp."""
        if self.jar is None:
            await import_errors()  # this also imports aiohttp, in a thread because that is slow
            jar_type = _jar_type()
            if jar_type is not None and self.jar is None:  # another task may have created it meanwhile
                self.jar = jar_type(unsafe=not self.is_shared)  # which accepts the cookies of IP addresses
        return self.jar

    async def store(self, url: str, fields: list[str]) -> bool:
        """Keep the Set-Cookie `fields` of a response from `url`. Return False if none from that host is ever kept."""
        host = parse_url(url).host
        if self.is_shared and (":" in host or host.replace(".", "").isdigit()):  # v1.2 ignored those of IP addresses
            return False
        jar = await self.open_jar()
        if jar is None:
            return False
        if hasattr(jar, "update_cookies_from_headers"):
            jar.update_cookies_from_headers(fields, _url(url))
            return True
        for field in fields:  # aiohttp 3.11
            try:
                jar.update_cookies(SimpleCookie(field), _url(url))
            except CookieError as error:
                logger.warning("Cookie from %s ignored: %s", host, error)
        return True

    def added_to(self, headers: list[tuple[str, str]], url: str, given: Any) -> list[tuple[str, str]]:
        """Return `headers` with all cookies for `url` merged into one Cookie header.

        Among cookies of the same name, `given` (the request's ``cookies=``) overrides `headers`. A call's own jar
        overrides both, because a redirect has just renewed its cookies. A shared one may have another user's, so it
        yields to `given`.
        """
        stored = dict(self.jar.filter_cookies(_url(url))) if self.jar else {}
        own = cookies_for(url, given) if given else {}
        return with_cookies(headers, stored | own if self.is_shared else own | stored)


def with_cookies(headers: list[tuple[str, str]], cookies: Mapping[str, Morsel[str]]) -> list[tuple[str, str]]:
    """Return `headers` with one Cookie header at their end, in which `cookies` replace those of the same names."""
    if not cookies:
        return headers
    present = (part.strip() for name, value in headers if name.lower() == "cookie" for part in value.split(";"))
    pairs = {pair.partition("=")[0]: pair for pair in present if pair}
    pairs.update({name: f"{name}={morsel.coded_value}" for name, morsel in cookies.items()})
    cookie = ("Cookie", "; ".join(pairs[name] for name in sorted(pairs)))
    return [*(pair for pair in headers if pair[0].lower() != "cookie"), cookie]


def read_set_cookie(fields: Iterable[str]) -> SimpleCookie:
    """Return the cookies of Set-Cookie fields, which are split as in RFC 6265, section 5.2.

    `SimpleCookie.load` would take an unknown attribute for a cookie, and drop a cookie whose value is JSON.
    """
    cookies = SimpleCookie()
    for field in fields:
        pair, *attributes = field.split(";")
        name, equals, value = (part.strip() for part in pair.partition("="))
        morsel: Morsel[str] = Morsel()
        with suppress(CookieError):  # a name or a character that a Morsel cannot hold
            morsel.set(name, *cookies.value_decode(value))
            for attribute in attributes:
                key, has_value, setting = (part.strip() for part in attribute.partition("="))
                if morsel.isReservedKey(key):
                    morsel[key] = setting if has_value else True
            if equals:
                cookies[name] = morsel
    return cookies


def cookies_for(url: str, given: Any) -> dict[str, Morsel[str]]:
    """Return those of a call's ``cookies=`` that go to `url`, without their attributes.

    aiohttp's jar is of no use here. It never sends a response's cookie that has a path but no domain.
    """
    found = {}
    for name, value in given.items() if isinstance(given, Mapping) else given:
        morsel: Morsel[str] = Morsel()
        if not isinstance(value, Morsel):
            morsel.set(name, *SimpleCookie().value_encode(value))
        elif _is_in_scope(value, parse_url(url)):
            morsel.set(name, value.value, value.coded_value)
        else:
            continue
        found[name] = morsel
    return found


def _is_in_scope(morsel: Morsel[str], url: Url) -> bool:
    """Return whether the cookie's Domain, Path and Secure attributes allow this URL."""
    domain = str(morsel["domain"]).lstrip(".").lower()
    directory = str(morsel["path"]).rstrip("/") + "/"
    return (
        (not domain or f".{url.host}".endswith(f".{domain}"))
        and (url.rest.partition("?")[0] + "/").startswith(directory)
        and (url.scheme == "https" or not morsel["secure"])
    )


@cache
def _jar_type() -> Any:
    """Return aiohttp's `CookieJar`. Without aiohttp, warn once and return None."""
    try:
        from aiohttp import CookieJar
    except ImportError:
        logger.warning("A cookie that a response has set is not sent back: install aiohttp for that")
        return None
    return CookieJar


def _url(text: str) -> Any:
    from yarl import URL

    return URL(text, encoded=True)
