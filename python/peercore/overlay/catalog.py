"""Lists the services that the overlay can replace, and recognizes a directory of v1.2 services.

A bare name such as ``registry`` may just as well belong to an unrelated library, which must not be replaced. A module
counts as v1.2's only if other v1.2 modules are in the same directory.
"""

from __future__ import annotations

import importlib.machinery
import os
from collections.abc import Iterable
from typing import NamedTuple

PACKAGE = "services"
"""Name of the package that holds the services in a v1.2 workspace."""

SERVICES: dict[str, str] = {
    "rate_limiter": "peercore.services.rate_limiter",
    "persistent_offline_queue": "peercore.services.persistent_offline_queue",
    "registry": "peercore.services.registry",
    "distributed_registry": "peercore.services.distributed_registry",
    "entry_validator": "peercore.services.entry_validator",
    "connection_pool": "peercore.services.connection_pool",
    "message_router": "peercore.services.message_router",
    "multi_hop_router": "peercore.services.multi_hop_router",
    "bandwidth_adaptation": "peercore.services.bandwidth_adaptation",
    "group_messaging": "peercore.services.group_messaging",
    "binary_protocol": "peercore.services.binary_protocol",
    "websocket_transport": "peercore.services.websocket_transport",
    "chunked_transfer": "peercore.services.chunked_transfer",
    "dht_node": "peercore.services.dht_node",
    "dht": "peercore.services.dht",
    "kademlia_dht": "peercore.services.kademlia_dht",
}
"""Service name -> the module that replaces it. A new service joins the overlay by its line here."""

SUBMODULES = {"dht": ("discovery", "kbucket", "node", "router", "routing")}
"""The submodules of the services that are packages."""


class Graft(NamedTuple):
    """A service that replaces some names inside a v1.2 module, and leaves the rest of that module alone."""

    module: str  # the full name of the peercore module with the replacements
    host: str  # v1.2 module that they are replaced in
    names: tuple[str, ...]
    owners: tuple[str, ...] = ()  # the host's classes whose methods `names` are; empty for module-level names
    # The graft changes only the speed, also of existing objects. So it is part of `ALL`, and may be applied late. Its
    # module has a function `replacement(owner)`, which returns the method for a class, or None to leave it alone.
    automatic: bool = False


GRAFTS: dict[str, Graft] = {
    "message_queue": Graft(
        "peercore.services.message_queue", "peer_service", ("QueuedMessage", "ExponentialBackoff", "MessageQueue")
    ),
    "peer_messaging": Graft(
        "peercore.services.peer_messaging", "peer_service", ("send_message", "broadcast_message"), ("PeerService",)
    ),
    "replay_protection": Graft(
        "peercore.overlay.replay",
        "crypto",
        ("_cleanup_old_nonces",),
        ("ReplayProtector", "CryptoManager"),
        automatic=True,
    ),
}
"""The grafts by service name. They modify the application's own modules, so most are applied only on request."""

ALL = "all"
"""Stands for every service in `SERVICES`, and for the automatic grafts."""

V12_MODULES = frozenset(
    {
        "api_server",
        "bandwidth_adaptation",
        "binary_protocol",
        "chunked_transfer",
        "connection_pool",
        "dht",
        "dht_node",
        "distributed_registry",
        "entry_validator",
        "group_messaging",
        "kademlia_dht",
        "message_router",
        "multi_hop_router",
        "peer_discovery",
        "peer_service",
        "persistent_offline_queue",
        "rate_limiter",
        "registry",
        "websocket_transport",
    }
)
"""The names of v1.2's modules. A directory with at least two of them counts as a services directory."""

_DHT_MODULES = frozenset({"dht", "dht_node", "kademlia_dht"})
_INSTALLATION_FOLDERS = ("site-packages", "dist-packages")


def spellings(name: str, bare: bool) -> tuple[str, ...]:
    """Return the import names of service `name`: the qualified one, and the bare one if `bare`."""
    qualified = f"{PACKAGE}.{name}"
    return (qualified, name) if bare else (qualified,)


def modules_in(folder: str) -> dict[str, str]:
    """Return the v1.2 modules in `folder`: name -> path of its file, sorted by name.

    Only names are looked at, nothing is opened. An unreadable or missing folder holds none.
    """
    suffixes = tuple(importlib.machinery.all_suffixes())
    try:
        entries = sorted(os.listdir(folder or os.curdir))
    except OSError:
        return {}
    found: dict[str, str] = {}
    for entry in entries:
        name = entry.partition(".")[0]
        if name not in V12_MODULES:
            continue
        path = os.path.join(folder, entry)
        if entry == name:
            path = os.path.join(path, "__init__.py")
        if path.endswith(suffixes) and os.path.isfile(path):
            found.setdefault(name, path)
    return found


def is_services_folder(folder: str, name: str) -> bool:
    """Tell whether `folder` holds v1.2 services other than `name`.

    A folder that pip fills never counts: two unrelated distributions that happen to be called ``registry`` and
    ``rate_limiter`` lie side by side there and are no v1.2 stack. Any Kademlia project may have modules named like
    v1.2's three, so outside a folder called ``services`` they do not count for each other, and ``dht.py`` is not v1.2's
    package.
    """
    own_name = os.path.basename(os.path.realpath(folder))
    found = modules_in(folder)
    if own_name in _INSTALLATION_FOLDERS:
        return False
    if name in _DHT_MODULES and own_name != PACKAGE:
        is_plain_file = name in SUBMODULES and name in found and not os.path.isdir(os.path.join(folder, name))
        return not is_plain_file and bool(found.keys() - _DHT_MODULES)
    return any(other != name for other in found)


def folders_of(spec: importlib.machinery.ModuleSpec) -> Iterable[str]:
    """Yield the folders in which the import search found the module of `spec`; none for built-in and frozen ones."""
    if spec.submodule_search_locations is not None:
        for location in spec.submodule_search_locations:
            yield os.path.dirname(os.path.abspath(location))
    elif spec.has_location and spec.origin is not None:
        yield os.path.dirname(os.path.abspath(spec.origin))
