"""The general rules on the services that are plain Python, and have no baseline here to compare with.

Their coroutines, subclasses and patches are the interpreter's own, so what is left to check is what they declare.
"""

from __future__ import annotations

import copy
import dataclasses
import importlib
import inspect
import json
import pickle
import weakref
from enum import Enum
from typing import Any

import pytest
from service_catalog import SERVICES, v1_2_signature
from stack_process import run_code
from test_general_processes import NOTHING, REPORT, WATCH, code

from peercore.overlay import catalog

PLAIN = sorted(catalog.SERVICES.keys() - {service.name for service in SERVICES})

# v1.2's signatures. A * marks what is async.
SURFACE = {
    "dht_node": """
        NodeID(data=None); NodeID.from_hex(hex_str); NodeID.distance_to(other); NodeID.distance_bytes(other)
        NodeInfo(node_id, host, port, last_seen=None, failed_pings=0); NodeInfo.distance_to(target_id)
        ValueEntry(key, value, timestamp=<factory>, publisher_id=None, expiration=None)
        KBucket(min_distance, max_distance, k=20); KBucket.add_node(node); KBucket.remove_node(node_id)
        RoutingTable(node_id, k=20); RoutingTable.find_closest(target_id, count=20)
        RoutingTable.get_bucket_index(distance); DHTNode.get_local_value(key); DHTNode.get_stats()
        DHTNode(host='0.0.0.0', port=0, node_id=None, bootstrap_nodes=None, data_dir=None)
        *DHTNode.start(); *DHTNode.stop(); *DHTNode.ping(node); *DHTNode.store(key, value, publisher_id=None)
        *DHTNode.find_node(target_id); *DHTNode.find_value(key); get_dht_node(node_id=None)
        DHTClient(bootstrap_nodes); *DHTClient.connect(); *DHTClient.get(key)
        create_dht_node(host='0.0.0.0', port=0, node_id=None, bootstrap_nodes=None)
    """,
    "dht": """
        NodeID.from_entity(entity_id); compute_dht_key(key); KBucket.get_node(node_id); RoutingTable.get_node(node_id)
        NodeInfo(node_id, host, port, last_seen=None, failed_pings=0, capabilities=<factory>, public_key=None)
        DHTValue(key, value, timestamp=<factory>, publisher_id=None, ttl=86400)
        RoutingTable.get_bucket_for_node(node_id)
        KademliaDHT(node=None); *DHTRouter.ping(node); *DHTRouter.store(key, value); *DHTRouter.find_node(target_id)
        *DHTRouter.find_value(key); *DHTRouter.add_node(node); *DHTRouter.bootstrap(bootstrap_nodes)
        DHTPeerDiscovery(router, bootstrap_nodes=None); *DHTDiscovery.start(); *DHTDiscovery.stop()
        DHTDiscovery.on_peer_discovered(callback); DHTDiscovery.get_random_peers(count=10)
        DHTDiscovery.get_closest_peers(target_id, count=10); *DHTDiscovery.announce(node_info)
    """,
    "kademlia_dht": """
        PeerInfo(peer_id, endpoint, public_key, capabilities=<factory>, last_seen=None, metadata=<factory>)
        DHTRegistry(entity_id, keypair=None, listen_port=0, bootstrap_nodes=None, refresh_interval=600, data_dir=None)
        *DHTRegistry.register_peer(peer_id, endpoint, public_key, capabilities=None, metadata=None)
        *DHTRegistry.start(); *DHTRegistry.stop(); *DHTRegistry.lookup_peer(peer_id); DHTRegistry.get_cached_peers()
        *DHTRegistry.discover_random_peers(count=10); *DHTRegistry.find_peers_by_capability(capability, count=10)
        DHTRegistry.add_peer_discovered_callback(callback); DHTRegistry.remove_peer_discovered_callback(callback)
        *create_dht_registry(entity_id, keypair=None, listen_port=0, bootstrap_nodes=None)
        PeerInfo.is_stale(timeout_seconds=3600)
    """,
    "binary_protocol": """
        CBORCodec(use_compression=True); CBORCodec.encode(message); CBORCodec.decode(data)
        CBORCodec.compare_size(message); BinaryProtocolHandler(); create_binary_protocol_handler()
        BinaryProtocolHandler.register_handler(msg_type, handler); BinaryProtocolHandler.feed_data(data)
        BinaryProtocolHandler.encode_message(msg_type, payload, sender_id=None, message_id=None)
        *BinaryProtocolHandler.process_message(message); encode_simple(msg_type, payload, sender_id=None)
        build_heartbeat_payload(entity_id, timestamp=None)
        build_task_payload(task_id, task_type, parameters, priority=5)
        build_handshake_payload(entity_id, public_key=None, supported_versions=None)
    """,
    "websocket_transport": """
        WSMessage(message_type, payload, sender_id=None, timestamp=None); WSMessage.from_json(data)
        WebSocketClient(uri, entity_id, config=None, message_handler=None); *WebSocketClient.connect()
        *WebSocketClient.send(message); *WebSocketClient.disconnect(); *WebSocketServer.start(); *WebSocketServer.stop()
        WebSocketServer(host='0.0.0.0', port=8765, message_handler=None); *WebSocketServer.send_to(entity_id, message)
        *WebSocketServer.broadcast(message, exclude=None); WebSocketServer.get_connected_clients()
        *create_websocket_client(uri, entity_id, message_handler=None)
        *create_websocket_server(host='0.0.0.0', port=8765, message_handler=None)
    """,
    "chunked_transfer": """
        ChunkedTransferManager(chunk_size=32768, max_transfer_size=10485760, expiry_minutes=30)
        ChunkedTransferManager.start(); ChunkedTransferManager.stop(); ChunkedTransferManager.receive_chunk(chunk)
        ChunkedTransferManager.create_transfer(sender_id, recipient_id, msg_type, message, metadata=None)
        *ChunkedTransferManager.handle_completed_transfer(transfer); ChunkedMessageProtocol(transfer_manager)
        ChunkedMessageProtocol.create_chunk_message(chunk, sender_id, session_id=None)
        ChunkManager(timeout_seconds=300)
        chunk_message(message, sender_id, recipient_id, msg_type, chunk_size=32768); *ChunkManager.cleanup_expired()
        *ChunkManager.add_chunk(chunk_id, chunk_index, total_chunks, data, original_msg_type, sender_id)
        *ChunkManager.start_cleanup_task(); *ChunkManager.stop_cleanup_task(); ChunkManager.get_pending_count()
    """,
    "bandwidth_adaptation": """
        BandwidthAdaptationManager(target_bandwidth_bps=1000000, max_queue_size=1000, adaptation_interval=5.0)
        *BandwidthAdaptationManager.start(send_callback); *BandwidthAdaptationManager.stop()
        *BandwidthAdaptationManager.send_message(message, priority=<PriorityLevel.NORMAL: 3>, payload_size=0)
        *BandwidthAdaptationManager.record_latency(latency_ms); BandwidthAdaptationManager.get_status()
    """,
    "group_messaging": """
        *GroupManager.create_group(name, description, created_by, initial_members=None, is_encrypted=False)
        *GroupManager.delete_group(group_id, deleted_by); *GroupManager.remove_member(group_id, member_id, removed_by)
        *GroupManager.get_group(group_id); *GroupManager.get_member_groups(entity_id); *GroupManager.list_groups()
        GroupMessagingService(group_manager); *GroupMessagingService.mark_read(message_id, member_id)
        *GroupMessagingService.get_group_messages(group_id, limit=50, before=None); *create_group_messaging_service()
        MulticastRouter.add_membership(entity_id, group_id); MulticastRouter.get_common_groups(entity1, entity2)
    """,
}
DECLARED = [
    (name, each.strip()) for name, text in SURFACE.items() for each in text.strip().replace("\n", ";").split(";")
]


def module_of(name: str) -> Any:
    return importlib.import_module(catalog.SERVICES[name])


def public(name: str) -> dict[str, Any]:
    """The module's own classes and functions."""
    module = module_of(name)
    own = [key for key, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
    found = {key: getattr(module, key) for key in getattr(module, "__all__", own) if key[0] != "_"}
    return {key: value for key, value in found.items() if callable(value)}


CLASSES = [(name, each) for name in PLAIN for each in dict.fromkeys(public(name).values()) if isinstance(each, type)]
RECORDS = [entry for entry in CLASSES if dataclasses.is_dataclass(entry[1])]
OBJECTS = [entry for entry in CLASSES if entry not in RECORDS and not issubclass(entry[1], Enum)]


def make(cls: type) -> Any:
    given = {"node_id": module_of("dht_node").NodeID(1), "uri": "ws://127.0.0.1:1"}
    required = [each.name for each in inspect.signature(cls).parameters.values() if each.default is each.empty]
    return cls(*(given.get(name, "text") for name in required))


def label(value: Any) -> str:
    return getattr(value, "__name__", value)


@pytest.mark.parametrize(("name", "declared"), DECLARED, ids=lambda text: text.partition("(")[0])
def test_signatures_and_coroutine_functions(name: str, declared: str) -> None:
    path, found = declared.lstrip("*").partition("(")[0], module_of(name)
    for part in path.split("."):
        found = getattr(found, part)
    signature = v1_2_signature(found).replace("(self, ", "(").replace("(self)", "()")
    assert "*" * inspect.iscoroutinefunction(found) + path + signature == declared


@pytest.mark.parametrize(("name", "cls"), OBJECTS, ids=label)
def test_objects_are_ordinary_and_their_repr_names_the_class(name: str, cls: type) -> None:
    instance = make(type("Derived", (cls,), {}))
    instance.note = "the caller's own"
    assert instance
    assert weakref.ref(instance)() is instance
    assert "Derived" in repr(instance)
    assert " object at " not in repr(instance) or list(vars(instance)) == ["note"]  # it has no state to show


@pytest.mark.parametrize(("name", "cls"), RECORDS, ids=label)
def test_dataclasses_copy_and_pickle(name: str, cls: type) -> None:
    one = make(cls)
    assert one
    assert [copy.deepcopy(one), dataclasses.replace(one), pickle.loads(pickle.dumps(one))] == [one] * 3
    assert cls.__match_args__ == tuple(dataclasses.asdict(one))


@pytest.mark.parametrize("name", PLAIN)
def test_everything_public_has_a_docstring(name: str) -> None:
    found = public(name)
    for key, cls in list(found.items()):
        members = vars(cls) if isinstance(cls, type) and not issubclass(cls, Enum) else ()
        found |= {f"{key}.{each}": getattr(cls, each) for each in members if each[0] != "_"}
    described = [key for key, value in found.items() if callable(value) or isinstance(value, property)]
    assert [key for key in described if not inspect.getdoc(found[key])] == []


def test_importing_under_both_names_is_silent_and_starts_nothing() -> None:
    line = "; ".join(f"import {name}, services.{name}; assert {name} is services.{name}" for name in PLAIN)
    assert json.loads(run_code(code(WATCH, "import peercore; peercore.install()", line, REPORT))) == NOTHING


def test_a_pickle_under_v1_2s_names_loads() -> None:
    written = (
        b"ccopy_reg\n_reconstructor\n(cservices.dht.node\nNodeInfo\nc__builtin__\nobject\nNtR(dVnode_id\n"
        b"ccopy_reg\n_reconstructor\n(cdht_node\nNodeID\nc__builtin__\nobject\nNtR(dV_data\nC\x01\x07sV_int\nI7\nsbsb."
    )
    assert run_code(f"import peercore, pickle; peercore.install(); print(pickle.loads({written}).node_id.int)") == "7\n"
