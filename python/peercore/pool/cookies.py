"""Keeps the cookies of one peer.

v1.2's aiohttp session sent cookies back automatically, but the native client has no cookie jar. To keep the same rules
we use aiohttp's jar. `attempts` calls `store` for a response that sets cookies, and `added_to` before a request.
"""

from __future__ import annotations

from typing import Any
lazy from http.cookies import CookieError, SimpleCookie

from peercore.base.logs import get_logger
from peercore.base.url import parse_url
from peercore.pool.error_import import import_errors

logger = get_logger(__name__)


class Cookies:
    """Stores what responses set and adds it to requests. aiohttp is imported when the first cookie arrives.

    `jar`: an `aiohttp.CookieJar`, or None until one is needed.
    """

    def __init__(self) -> None:
        self.jar: Any = None
        self._unavailable = False

    async def open_jar(self) -> Any:
        """Return the jar, made at the first call; None without aiohttp."""
        if self.jar is None and not self._unavailable:
            await import_errors()  # this also imports aiohttp, in a thread because that is slow
            try:
                from aiohttp import CookieJar
            except ImportError:
                self._unavailable = True
                logger.warning("Cookies are not kept: install aiohttp for that")
            else:
                self.jar = CookieJar() if self.jar is None else self.jar  # another task may have created it meanwhile
        return self.jar

    async def store(self, url: str, fields: list[str]) -> bool:
        """Keep the Set-Cookie `fields` of a response from `url`. Return False if none from that host is ever kept."""
        host = parse_url(url).host
        if ":" in host or host.replace(".", "").isdigit():  # aiohttp's jar ignores cookies from IP addresses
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

        For cookies of the same name, `given` (the request's ``cookies=``) overrides the jar, which overrides `headers`.
        """
        if self.jar is None:
            return headers
        found = dict(self.jar.filter_cookies(_url(url)))
        if given:
            once = type(self.jar)()  # a temporary jar, so that these cookies are not kept
            once.update_cookies(given)
            found.update(once.filter_cookies(_url(url)))
        if not found:
            return headers
        own = (part.strip() for name, value in headers if name.lower() == "cookie" for part in value.split(";"))
        pairs = {pair.partition("=")[0]: pair for pair in own if pair}
        pairs.update({name: f"{name}={morsel.coded_value}" for name, morsel in found.items()})
        cookie = ("Cookie", "; ".join(pairs[name] for name in sorted(pairs)))
        return [*(pair for pair in headers if pair[0].lower() != "cookie"), cookie]


def _url(text: str) -> Any:
    from yarl import URL

    return URL(text, encoded=True)
