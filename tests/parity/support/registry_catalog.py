"""The registry's three services, as the tests common to all services need them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from service_forms import Class, Dataclass, Method, Service

_AGENT = {"entity_id": "x", "name": "X", "endpoint": "http://x", "capabilities": ["cap"]}
_LOCAL = {"entity_id": "x", "entity_name": "X", "endpoint": "http://x", "capabilities": ["cap"]}
_REGISTER = "(self, entity_id, name, endpoint, capabilities, solana_address=None)"
_ID = ("x",), {"entity_id": "x"}
_ADDRESS = ("x", "s"), {"entity_id": "x", "solana_address": "s"}
_TIMES = "datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc)"
_FIELDS = f"'x', 'X', 'http://x', ['cap'], {_TIMES}, {_TIMES}"


def _ignore(*_: Any) -> None:
    """A gossip callback."""


# -- registry: its objects use the folder of the default path, below the working folder

REGISTRY = Service(
    "registry",
    classes=(
        Class(
            "ServiceRegistry",
            lambda module: module.ServiceRegistry(),
            "(data_dir=None, auto_save=True)",
            (
                Method("register", _REGISTER, tuple(_AGENT.values()), {**_AGENT, "solana_address": "s"}, False),
                Method("register_async", _REGISTER, tuple(_AGENT.values()), {**_AGENT, "solana_address": "s"}),
                Method("unregister", "(self, entity_id)", *_ID, is_async=False),
                Method("unregister_async", "(self, entity_id)", *_ID),
                Method("heartbeat", "(self, entity_id)", *_ID, is_async=False),
                Method("heartbeat_async", "(self, entity_id)", *_ID),
                Method("update_solana_address", "(self, entity_id, solana_address)", *_ADDRESS, is_async=False),
                Method("update_solana_address_async", "(self, entity_id, solana_address)", *_ADDRESS),
                Method("find_by_id", "(self, entity_id)", *_ID, is_async=False),
                Method("find_by_capability", "(self, capability)", ("cap",), {"capability": "cap"}, False),
                Method("list_all", "(self)", is_async=False),
                Method("list_alive", "(self, timeout_sec=60)", (60,), {"timeout_sec": 60}, False),
                Method("cleanup_stale", "(self, timeout_sec=120)", (120,), {"timeout_sec": 120}, False),
                Method("force_save", "(self)"),
                Method("force_save_sync", "(self)", is_async=False),
                Method("reload", "(self)"),
                Method("get_stats", "(self)", is_async=False),
            ),
            lambda registry: ([each.to_dict() for each in registry.list_all()], registry.get_stats()),
        ),
    ),
    functions=(
        Method("get_registry", "()", is_async=False),
        Method("reset_global_registry", "()", is_async=False),
    ),
    dataclasses=(Dataclass("ServiceInfo", _FIELDS, f"{_FIELDS}, 'address'"),),
    self_calls=(),
    suspending=None,
    sample="module.ServiceRegistry().list_all()",
)


# -- distributed_registry

DISTRIBUTED_REGISTRY = Service(
    "distributed_registry",
    classes=(
        Class(
            "DistributedRegistry",
            lambda module: module.DistributedRegistry("here"),
            "(node_id, local_registry=None, gossip_interval=30, cleanup_interval=300, max_gossip_peers=3, "
            "anti_entropy_interval=60, tombstone_ttl=600)",
            (
                Method(
                    "register_local",
                    "(self, entity_id, entity_name, endpoint, capabilities)",
                    tuple(_LOCAL.values()),
                    _LOCAL,
                ),
                Method("update_heartbeat", "(self, entity_id)", *_ID, is_async=False),
                Method("get_entry", "(self, entity_id)", *_ID, is_async=False),
                Method("find_by_capability", "(self, capability)", ("cap",), {"capability": "cap"}, False),
                Method("get_all_entries", "(self)", is_async=False),
                Method("get_digest", "(self)", is_async=False),
                Method("get_entries_since", "(self, versions)", ({},), {"versions": {}}, False),
                Method("cleanup_expired", "(self)", is_async=False),
                Method("start", "(self)"),
                Method("stop", "(self)"),
                Method("on_gossip", "(self, from_node, message)", ("n", {}), {"from_node": "n", "message": {}}, False),
                Method("add_gossip_callback", "(self, callback)", (_ignore,), {"callback": _ignore}, False),
                Method("get_stats", "(self)", is_async=False),
                Method("_do_gossip_round", "(self)"),
                Method(
                    "_request_updates",
                    "(self, from_node, their_digest)",
                    ("n", {}),
                    {"from_node": "n", "their_digest": {}},
                    False,
                ),
                Method("_update_hlc", "(self)", is_async=False),
                Method("_merge_hlc", "(self, remote)", ((0, 0),), {"remote": (0, 0)}, False),
            ),
            lambda registry: (
                registry.get_stats(),
                registry.get_digest(),
                registry._vector_clock,
                registry._running,
                (registry._hlc_time, registry._hlc_counter, registry._gossip_task),
            ),
            ("here",),
        ),
    ),
    functions=(Method("get_distributed_registry", "(node_id)", is_async=False),),
    dataclasses=(
        Dataclass("VectorClock", "", "{'a': 1, 'b': 2}"),
        Dataclass(
            "RegistryEntry",
            _FIELDS,
            f"{_FIELDS}, 3, 'n', 'signature', module.EntryStatus.TOMBSTONE, module.VectorClock({{'n': 3}}), (5, 6)",
        ),
    ),
    self_calls=(),
    suspending=None,
    sample="module.DistributedRegistry('here').get_stats()",
)


# -- entry_validator

_UNSIGNED = SimpleNamespace(
    entity_id="x", endpoint="http://x", capabilities=[], version=1, node_id="n", signature="c2ln", public_key=None
)

ENTRY_VALIDATOR = Service(
    "entry_validator",
    classes=(
        Class(
            "EntrySignatureValidator",
            lambda module: module.EntrySignatureValidator(),
            "(trusted_keys=None)",
            (
                Method("validate_entry", "(self, entry)", (_UNSIGNED,), {"entry": _UNSIGNED}, False),
                Method("get_stats", "(self)", is_async=False),
            ),
            lambda validator: validator.get_stats(),
        ),
        Class(
            "LRUCache",
            lambda module: module.LRUCache(),
            "(maxsize=1000)",
            (
                Method("get", "(self, key)", ("k",), {"key": "k"}, False),
                Method("set", "(self, key, value)", ("k", 1), {"key": "k", "value": 1}, False),
            ),
            lambda cache: cache.get("k"),
        ),
        Class(
            "KeyManager",
            lambda module: module.KeyManager(),
            "(key_dir=None)",
            (
                Method("generate_keypair", "(self, entity_id)", *_ID, is_async=False),
                Method("get_private_key", "(self, entity_id)", *_ID, is_async=False),
                Method("export_key", "(self, entity_id)", *_ID, is_async=False),
            ),
            lambda keys: keys.export_key("x"),
        ),
    ),
    functions=(
        Method(
            "create_signed_entry",
            "(entity_id, entity_name, endpoint, capabilities, node_id, key_manager, validator)",
            is_async=False,
        ),
        Method("get_validator", "(trusted_keys=None)", is_async=False),
        Method("get_key_manager", "(key_dir=None)", is_async=False),
    ),
    dataclasses=(Dataclass("ValidationResult", "True", "False, 'why', True"),),
    self_calls=(),
    suspending=None,
    sample="module.EntrySignatureValidator().get_stats()",
)
