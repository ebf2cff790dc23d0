"""The DHT seeds that the environment names, in the variables that it shares with the registry."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from typing import Any

from peercore.base.logs import get_logger
from peercore.base.url import scheme_of
from peercore.dht.addresses import read_address
from peercore.registry import bootstrap

logger = get_logger("peercore.discovery")


def load_seeds(environ: Mapping[str, str] = os.environ) -> list[str]:
    """Return the seeds of PEERCORE_BOOTSTRAP_PEERS, then of PEERCORE_BOOTSTRAP_FILE. Bad ones are logged and skipped.

    Raises
    ------
    BootstrapError
        If the file cannot be read, or is of neither known form.
    """
    words = re.findall(r"""[^,;\s"']+""", re.sub(r"\s*@\s*", "@", environ.get(bootstrap.PEERS_VARIABLE, "")))
    named: list[tuple[str, Any]] = [
        (bootstrap.PEERS_VARIABLE, address)
        for address in (re.sub(r"^[^@/]*@", "", word) for word in words)
        if scheme_of(address) in ("udp", "")  # the others are the registry's
    ]
    if path := bootstrap.file_in(environ):
        named += _in_file(path)
    seeds = []
    for place, text in named:
        try:
            seeds.append(str(read_address(place, text)))
        except (TypeError, ValueError) as error:
            logger.warning("A seed is skipped: %s", error)
    return list(dict.fromkeys(seeds))


def _in_file(path: str) -> Iterator[tuple[str, Any]]:
    document, _ = bootstrap.read_document(path)
    if bootstrap.has_peers(document):
        yield from ((path, peer.endpoint) for peer in bootstrap.read_peers(path) if scheme_of(peer.endpoint) == "udp")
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
