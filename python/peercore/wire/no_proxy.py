"""Matches URLs against ``NO_PROXY``, in the same way for the connection pool and for the mesh."""

from __future__ import annotations

import ipaddress
import re
from contextlib import suppress

from peercore.base.url import Url
from peercore.base.variables import unquoted


def covers(no_proxy: str, url: Url) -> bool:
    """Return whether a value of ``NO_PROXY`` covers a URL. Commas or spaces separate its entries."""
    return any(_matches(entry, url) for entry in unquoted(no_proxy).lower().replace(",", " ").split())


def _matches(entry: str, url: Url) -> bool:
    """Return whether an entry (a domain, an IP network or "*", with an optional port) covers a URL."""
    if with_port := re.fullmatch(r"([^:]+|\[.+\]):([0-9]{1,5})", entry):
        return int(with_port[2]) == url.port and _matches(with_port[1], url)
    with suppress(ValueError):
        return ipaddress.ip_address(url.server_name) in ipaddress.ip_network(entry.strip("[]"), strict=False)
    return entry == "*" or f".{url.server_name}".endswith("." + entry.lstrip("*").strip("."))
