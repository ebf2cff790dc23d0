"""Reads DHT seeds from environment variables, for a `Discovery` that was given no ``bootstrap``.

The registry and agents read the same variables, so these can also hold addresses that are not meant for the DHT. Such
addresses are skipped, with a warning only if no DHT seed remains.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from typing import Any

from peercore.base.logs import get_logger
from peercore.base.url import HTTP_SCHEMES, scheme_of
from peercore.dht.addresses import read_address
from peercore.registry import bootstrap
from peercore.transports.addresses import public_form
from peercore.transports.schemes import BUILT_IN, NATIVE

logger = get_logger("peercore.discovery")

_OTHER_SCHEMES = (*HTTP_SCHEMES, *NATIVE, *BUILT_IN)
"""The URL schemes of seeds that are meant for the registry or for agents."""


def load_seeds(environ: Mapping[str, str] = os.environ) -> list[str]:
    """Return the seeds of PEERCORE_BOOTSTRAP_PEERS, then of PEERCORE_BOOTSTRAP_FILE. Bad ones are logged and skipped.

    Raises
    ------
    BootstrapError
        If the file cannot be read, or is of neither known form.
    """
    # Split at commas, semicolons, white space and quotes. Then strip any "id@" prefix, which the DHT does not need.
    words = re.findall(r"""[^,;\s"']+""", re.sub(r"\s*@\s*", "@", environ.get(bootstrap.PEERS_VARIABLE, "")))
    named: list[tuple[str, Any]] = [(bootstrap.PEERS_VARIABLE, re.sub(r"^[^@/]*@", "", word)) for word in words]
    if path := bootstrap.file_in(environ):
        named += _in_file(path)
    seeds = []
    others = []
    for place, text in named:
        if isinstance(text, str) and scheme_of(text) in _OTHER_SCHEMES and not place.endswith(".dht_endpoint"):
            others.append(public_form(text))
            continue
        try:
            seeds.append(str(read_address(place, text)))
        except (TypeError, ValueError) as error:
            logger.warning("A seed is skipped: %s", error)
    if others and not seeds:
        logger.warning("The DHT has no seed: it needs udp://host:port, and the environment names %s", others[:5])
    return list(dict.fromkeys(seeds))


def _in_file(path: str) -> Iterator[tuple[str, Any]]:
    """Yield (location for error messages, unvalidated address) from a list of peers or a v1.2 bootstrap file."""
    document, _ = bootstrap.read_document(path)
    if bootstrap.has_peers(document):
        yield from ((path, peer.endpoint) for peer in bootstrap.read_peers(path))
    for name in bootstrap.STACK_LISTS if isinstance(document, dict) else ():
        entries = document.get(name, [])
        if not isinstance(entries, list):
            logger.warning("Seeds are skipped: %s: %s must be a list, not %s", path, name, type(entries).__name__)
            continue
        for index, entry in enumerate(entries):
            yield (
                f"{path}: {name}[{index}].dht_endpoint",
                entry.get("dht_endpoint") if isinstance(entry, dict) else None,
            )
