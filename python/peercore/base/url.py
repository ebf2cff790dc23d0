"""Parses URLs and node addresses (RFC 3986), and removes their credentials for logs and error messages.

Parsing uses the C++ core's parser and not urllib, so that Python checks the same host that the native client connects
to. Redaction uses regular expressions, because it must also work on malformed URLs.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import NamedTuple

from peercore import _core

HTTP_SCHEMES = ("http", "https")
REDIS_SCHEMES = tuple(
    name + end for name in ("redis", "valkey") for end in ("", "s", "+sentinel", "s+sentinel", "+unix")
)

_IDNA_DEVIATIONS = frozenset("\u00df\u1e9e\u03c2\u200c\u200d")
"""Characters for which Python's own codec (IDNA 2003) gives another host than browsers and aiohttp (UTS #46)."""
_SECRET_OPTION = re.compile(
    r"(?i)([?&,;](?:\w*password|pass|pwd|auth|oauth_client_secret|scram_\w+_key)=)[^&]*(?:&[^&=]+(?![^&]))*"
)
"""Matches a password option in any client's spelling, including the part after an unescaped ``&``."""
_TICKET = re.compile(r"^(\W*peercore\d+_)[^:/]+$")
"""Matches a mesh's ticket, which is a secret and may be passed by mistake in place of an address."""


class Url(NamedTuple):
    """The parts of a URL."""

    scheme: str
    """In lower case."""
    userinfo: str
    """``user:password`` as written, percent-encoded; or empty."""
    host: str
    """For the resolver: lower case, ASCII, without brackets. Empty for ``unix:///path``."""
    port: int
    """As given, else the default of HTTP or WebSocket, else 0."""
    server_name: str
    """For TLS: the host without a trailing dot or an IPv6 zone."""
    unix_path: str
    """The socket of an ``http+unix`` URL; or empty."""
    rest: str
    """Path, query and fragment as written."""

    @property
    def origin(self) -> str:
        """The scheme, the host and the port, unless that is HTTP's default. It holds no secret."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        is_default = self.port in (0, {"http": 80, "https": 443}.get(self.scheme))
        return f"{self.scheme}://{host}" if is_default else f"{self.scheme}://{host}:{self.port}"


def scheme_of(text: str) -> str:
    """Return the scheme of a text that begins with ``scheme://``, in lower case; else an empty string."""
    return _core.url_scheme(text.encode(errors="replace"))


def parse_url(text: str) -> Url:
    """Return the parts of a URL of any scheme.

    Raises
    ------
    ValueError
        If it is not a URL; the message says why.
    """
    return Url(*_core.parse_url(ascii_url(text).encode()))


def without_credentials(text: str) -> str:
    """Return a URL without user, password and password parameters, for messages. It may be malformed.

    Everything up to the last ``@`` goes, since a password may have been written with ``/`` or ``#`` unescaped.
    """
    text = _SECRET_OPTION.sub(r"\1***", _TICKET.sub(r"\1***", text))
    # Keep the scheme, if there is one. In `scheme:///path`, an "@" belongs to the path and stays.
    return re.sub(r"(?s)^(\s*[\w+.-]+://(?!/)|(?!\s*[\w+.-]+://)).*@", r"\1", text)


def url_for_log(url: object) -> str:
    """Return a web URL without its credentials and its query, where a token can have any name."""
    text = re.sub(r"(?s)^([^/]*//[^/]*/[^?#]*)[?#].*", r"\1", str(url))  # first, because a query may hold an "@"
    return without_credentials(text).partition("?")[0]


def origin_for_log(url: str) -> str:
    """Return the origin of a URL whose path may hold a token. It may be malformed."""
    try:
        return parse_url(url).origin
    except ValueError:
        # In a malformed URL, either side of an "@" may be the secret.
        return "***" if "@" in url else re.sub(r"(?s)(?<![:/])/.*|[?#].*", "", url)


def with_escaped_options(text: str) -> str:
    """Escape ``@`` in a database URL's options, such as ``?user=``, so that it is not read as the end of a password."""
    options = r"(?<=[?&])(?:user|\w*username|\w*password|\w+_name|options|host|ssl\w+)=[^&]*"
    return re.sub(options, lambda option: option[0].replace("@", "%40"), text)


def ascii_url(text: str) -> str:
    """Return the URL with an international host name in its ``xn--`` form.

    A host that has no such form stays as it is, and the parser refuses it.
    """
    if text.isascii():
        return text
    before, host, after = (
        part.decode(errors="surrogatepass") for part in _core.split_at_host(text.encode(errors="surrogatepass"))
    )
    try:
        encoded = _idna(host)
    except UnicodeError:
        return text
    # Some characters are mapped to "/", "@" or ":", which would make another host of it.
    return before + encoded + after if re.fullmatch(r"[\w.-]+", encoded) else text


def _idna(host: str) -> str:
    """Encode a host with the optional idna package, or with Python's codec where that gives the same host."""
    try:
        import idna
    except ImportError:
        if not _IDNA_DEVIATIONS.isdisjoint(host):
            return host
    else:
        with suppress(UnicodeError):
            return idna.encode(host, uts46=True).decode()
    return host.encode("idna").decode()
