"""The table of calls: each public method of each service, as a caller writes it."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple

from benchmarks.methods import subjects

SAME = "the same"
SCAN, DISK = 20, 5
"""Calls in a sample, of a method that goes through all entries, and of one that writes a file."""


class Call(NamedTuple):
    """One row.

    code: statements on `it`, the object, for one `key` of `keys`; the last is an expression, whose values are compared.
    It also sees `module`, `folder` and `url` of its `Setting`, and the names in `parts.NAMES`.
    times: calls in a sample, at most one for each key. fresh: it changes the object, so each sample has a new one.
    theirs: the code for v1.2 where that lacks the method, or None if nothing there does the job.
    waits: it waits for a disk, a socket or a thread, so wall time counts and not CPU time.
    setup: statements that run untimed before the sample. label: its name, if that is not its methods'.
    """

    code: str
    times: int = 1000
    fresh: bool = False
    theirs: str | None = SAME
    waits: bool = False
    setup: str = ""
    label: str = ""

    @property
    def methods(self) -> list[str]:
        """The methods that it calls."""
        return list(dict.fromkeys(re.findall(r"\bit\.(\w+)\(", self.code)))


class Subject(NamedTuple):
    """A class of a module of `peercore.services`, what makes one, and its rows."""

    module: str
    name: str
    make: Callable[[subjects.Setting], AbstractAsyncContextManager[Any]]
    calls: Sequence[Call]


def _waiting(code: str, count: int = DISK, **options: Any) -> Call:
    return Call(code, count, waits=True, **options)


_LIFE = Call("await it.start(); await asyncio.sleep(0); await it.stop(); await asyncio.sleep(0)", SCAN)
_CHECK = "(await it.check_rate_limit(key))[0]"
_CHECK_ALL = "[(await it.check_rate_limit(each))[0] for each in keys]"
_LIMITER = (
    Call("await it.check_rate_limit(key)", fresh=True),
    Call("it.check_now(key)", fresh=True, theirs="await it.check_rate_limit(key)"),
    Call("await it.allow(key)", fresh=True, theirs=_CHECK),
    Call("it.allow_now(key)", fresh=True, theirs=_CHECK),
    Call("await it.acquire(key); True", fresh=True, theirs=_CHECK),
    Call("await it.refund(key, 1)", theirs=None),
    Call("await it.peek(key)", theirs=None),
    Call("await it.check_many(keys)", 5, fresh=True, theirs=_CHECK_ALL),
    Call("it.check_many_now(keys)", 5, fresh=True, theirs=_CHECK_ALL),
    Call("it.set_config(key, config)", setup="config = module.RateLimitConfig(120)"),
    Call("it.get_config(key)"),
    Call("await it.get_stats()"),
    Call("await it.reset(key)", fresh=True),
    _LIFE,
)
_ENDPOINT_LIMITER = (
    Call("await it.check(key, '/message')", fresh=True),
    Call("it.set_limit('/message', 60)"),
    Call("it.get_limit('/message')"),
    Call("await it.get_stats()"),
    _LIFE,
)

_AGENT = "key + '+', 'Agent', 'http://10.0.0.1:8000', ['chat', 'plan']"
_REGISTER = f"it.register({_AGENT})"
_SERVICE_REGISTRY = (
    Call("module.ServiceRegistry(f'{folder}/unopened')", 1, fresh=True, label="load"),
    Call("module.ServiceRegistry(f'{folder}/opened')", DISK, label="load, in a further worker"),
    Call("it.heartbeat(key)"),
    Call("await it.heartbeat_async(key)"),
    Call("it.find_by_id(key)"),
    Call("it.find_by_capability('skill-7')", SCAN, label="find_by_capability, 1 in 50 match"),
    Call("it.find_by_capability('chat')", SCAN, label="find_by_capability, all match"),
    Call(
        f"{_REGISTER}; it.find_by_capability('skill-7')",
        100,
        fresh=True,
        setup="it = large_registry(module, folder, 10 * len(keys))",
        label="register without auto_save, then find_by_capability, 10 of 10,000 agents match",
    ),
    Call(
        "it.find_endpoints('skill-7')",
        SCAN,
        theirs="{each.entity_id: each.endpoint for each in it.find_by_capability('skill-7')}",
    ),
    Call("it.list_all()", SCAN),
    Call("it.list_alive()", SCAN),
    Call("it.cleanup_stale()", SCAN),
    Call("it.get_stats()", SCAN),
    _waiting(_REGISTER, fresh=True),
    _waiting(f"await it.register_async({_AGENT})", fresh=True),
    _waiting("it.unregister(key)", fresh=True),
    _waiting("it.update_solana_address(key, 'address')", fresh=True),
    # v1.2's asynchronous forms of these two never return.
    _waiting("await it.unregister_async(key)", fresh=True, theirs="it.unregister(key)"),
    _waiting(
        "await it.update_solana_address_async(key, 'address')",
        fresh=True,
        theirs="it.update_solana_address(key, 'address')",
    ),
    _waiting(f"{_REGISTER}; it.flush()", fresh=True, theirs=_REGISTER),
    _waiting("await it.force_save()"),
    _waiting("it.force_save_sync()"),
    _waiting("await it.reload()"),
)

_WIRE = "[each.to_dict() for each in it.get_all_entries()]"
_REMOTE = (
    "other = type(it)('there'); "
    "entries = {each: await other.register_local(each + '+', each, 'http://there', ['chat']) for each in keys}"
)
_DISTRIBUTED_REGISTRY = (
    Call(f"await it.register_local({_AGENT})", fresh=True),
    Call("it.unregister_local(key)", fresh=True, theirs=None),
    Call("it.update_heartbeat(key)"),
    Call("it.merge_entry(entries[key])", fresh=True, setup=_REMOTE, label="merge_entry of a new agent"),
    Call(
        "it.on_gossip('there', messages[key])",
        fresh=True,
        setup=f"{_REMOTE}; "
        "messages = {each: {'type': 'gossip_entries', 'entries': [entries[each].to_dict()]} for each in keys}",
    ),
    Call("it.get_entry(key)"),
    Call("it.find_by_capability('skill-7')", SCAN),
    Call("it.get_all_entries()", SCAN),
    Call("it.get_digest()", SCAN),
    Call("it.get_entries_since(digest)", SCAN, setup="digest = it.get_digest()"),
    Call("it.wire_entries()", DISK, theirs=_WIRE),
    Call("it.export_json()", DISK, theirs=f"json.dumps({{'entries': {_WIRE}}})"),
    Call("it.cleanup_expired()", SCAN),
    Call("it.get_stats()", SCAN),
    Call("it.add_gossip_callback(deliver)", SCAN, fresh=True),
    _LIFE,
)


def _routed(strategy: str, arguments: str, count: int) -> Call:
    code = f"(await it.route_message({{'msg_id': key, 'msg_type': 'note'}}, strategy{arguments})).recipients"
    setup = f"strategy = module.RoutingStrategy.{strategy}"
    return Call(code, count, fresh=True, setup=setup, label=f"route_message, {strategy}")


_ROUTER = (
    _routed("DIRECT", ", key", 1000),
    _routed("BROADCAST", "", SCAN),
    _routed("MULTICAST", ", capability='skill-7'", 100),
    _routed("ANYCAST", ", capability='skill-7'", 100),
    Call("await it.call(PAYLOAD, capability='skill-7')", 100, theirs=None),
    Call("it.add_route(key, 'neighbour')", fresh=True),
    Call("it.get_routing_table()", SCAN),
    Call("it.get_stats()"),
    Call("it.register_agent(key, deliver); it.unregister_agent(key)", theirs=None),
    Call("await it.request('local', PAYLOAD)", theirs=None),
)
_HOP_ROUTER = (
    Call("it.add_route(key, 'other', 1, ['other', key])", fresh=True),
    Call("it.remove_route(key)", fresh=True),
    Call("it.get_route(key)"),
    Call("await it.send_message(key, PAYLOAD)", fresh=True),
    Call(
        "await it.send_message_ex(key, PAYLOAD); True", fresh=True, theirs="await it.send_message(key, PAYLOAD); True"
    ),
    Call(
        "await it.handle_incoming_message('there', {'message_id': key, 'forward': forward, 'payload': payload})",
        fresh=True,
        setup="payload = {'type': 'note', **PAYLOAD}; "
        "forward = {'original_sender': 'there', 'final_destination': 'here', 'path': ['there'], 'ttl': 60}",
    ),
    Call("it.register_handler('note', deliver)"),
    Call("it.get_stats()"),
    Call("it.trace(sent)", fresh=True, theirs=None, setup="sent = await it.send_message(keys[0], PAYLOAD)"),
    Call("it.asgi_app()", SCAN, theirs=None),
    Call("it.add_to(app)", 1, theirs=None, setup="from fastapi import FastAPI; app = FastAPI()"),
    _LIFE,
)

_GET = "await it.get(keys[0], '/small')"
_POOL_METRICS = (
    Call("await it.get_metrics(key)", label="get_metrics of one peer"),
    Call("await it.get_metrics()", DISK, label="get_metrics of all"),
    Call("await it.get_circuit_states()", SCAN),
    Call("it.snapshot()", DISK, theirs=None),
    Call("it.unregister_peer(key)", fresh=True),
    _LIFE._replace(times=1, fresh=True),
)
_HTTP_POOL = (
    Call("it.register_peer(key + '+', url)", fresh=True),
    Call(
        "it.register_peer(key, url)",
        100,
        setup="[await it.get(each, '/small') for each in some]",
        label="register_peer of a known peer, unchanged",
    ),
    Call(_GET, 100, waits=True),
    _waiting("await asyncio.gather(*(it.get(keys[0], '/small') for _ in range(50)))", label="get, 50 at once"),
    Call("await it.post(keys[0], '/sink', json=PAYLOAD)", 100, waits=True),
    Call("await it.request(keys[0], 'GET', '/small')", 100, waits=True),
    Call("await it.submit(keys[0], 'GET', '/small')", 100, waits=True, theirs=_GET),
    Call("(await it.request_full(keys[0], 'GET', '/small')).json()", 100, waits=True, theirs=_GET),
    Call("async with it.acquire(keys[0]): pass\nNone", 100, waits=True, theirs=None),
    *_POOL_METRICS,
)
_WEBSOCKET_POOL = (
    Call("it.register_peer(key + '+', 'ws://there')", fresh=True),
    Call("it.register_peer(key, f'ws://{key}')", label="register_peer of a known peer, unchanged"),
    Call("await it.accept_connection(key + '+', SocketStub())", fresh=True),
    Call("await it.disconnect(key)", fresh=True),
    Call("await it.connect('far')", DISK, waits=True, theirs=None, setup="it.register_peer('far', websocket_url)"),
    Call("await it.send_message(key, PAYLOAD)"),
    Call("await it.broadcast(PAYLOAD)", 1),
    Call("await it.receive_message(key)"),
    Call("it.get_connection_state(key)"),
    Call("it.is_connected(key)"),
    Call("it.get_connected_peers()", SCAN),
    *_POOL_METRICS,
)
_BREAKER = tuple(
    call
    for method in ("can_execute", "record_success", "record_failure", "record_completion")
    for call in (Call(f"await it.{method}()"), Call(f"it.{method}_now()", theirs=f"await it.{method}()"))
)

_FAILED = "await asyncio.gather(*(it.mark_failed(each, 'refused') for each in keys[:5] * 5))"
_OFFLINE_QUEUE = (
    _waiting("await it.enqueue('here', 'peer-1', 'note', PAYLOAD)"),
    _waiting(
        "await asyncio.gather(*(it.enqueue('here', 'peer-1', 'note', PAYLOAD) for _ in keys[:100]))",
        1,
        fresh=True,
        label="enqueue, 100 at once",
    ),
    _waiting("await it.mark_peer_online('peer-1')"),
    _waiting("await it.mark_peer_offline('peer-1')"),
    _waiting("await it.mark_delivered(key)", fresh=True),
    _waiting("await it.mark_failed(key, 'refused')", fresh=True),
    _waiting("await it.get_messages_for_retry()"),
    _waiting("await it.cleanup_expired()"),
    _waiting("await it.get_stats()"),
    Call("await it.initialize()"),
    _waiting("it = type(it)(it.db_path); await it.initialize(); await it.close()"),
    _waiting("it = type(it)(it.db_path); await it.start(); await it.stop()", theirs=None),
    _waiting("await it.find(key)", theirs=None),
    _waiting("await it.attempts(key)", theirs=None),
    _waiting("await it.records()", theirs=None),
    _waiting("[each async for each in it.iter_pending('peer-1')]", theirs=None),
    _waiting("await it.dead_letters()", fresh=True, theirs=None, setup=_FAILED),
    _waiting("await it.replay(message_ids=[key])", fresh=True, theirs=None, setup=_FAILED),
    _waiting("await it.purge(recipient_id='peer-1')", 1, fresh=True, theirs=None),
    _waiting(
        "await it.import_records(records)",
        1,
        fresh=True,
        theirs=None,
        setup="records = [each | {'message_id': each['message_id'] + '+'} for each in await it.records()]",
    ),
    _waiting("await it.compact()", 1, theirs=None),
)
_MESSAGE_QUEUE = (
    Call("await it.enqueue('peer-1', 'note', PAYLOAD)", fresh=True),
    Call("await it.send_or_queue(deliver, key, 'note', PAYLOAD)", theirs=None),
    Call("it.get_queue_size()"),
    Call("it.get_stats()"),
    Call("it.dead_letters()", theirs=None),
    Call(
        "await it.start_retry_processor(deliver)\n"
        "while it.get_stats()['sent'] < len(keys): await asyncio.sleep(0)\n"
        "await it.stop_retry_processor()",
        1,
        fresh=True,
        label="the processor, from its start until all are sent",
    ),
    _waiting(
        "await post_all(it, url)", 1, fresh=True, label="the processor, when each send is an HTTP POST on loopback"
    ),
    _waiting(
        "await it.hand_over(); await it.persistent.close()",
        1,
        fresh=True,
        theirs=None,
        setup="it.persistent, it.sender_id = await create_offline_queue(f'{folder}/queue.db'), 'here'",
    ),
)

SUBJECTS = (
    Subject("rate_limiter", "TokenBucketRateLimiter", subjects.limiter, _LIMITER),
    Subject("rate_limiter", "EndpointRateLimiter", subjects.endpoint_limiter, _ENDPOINT_LIMITER),
    Subject("registry", "ServiceRegistry", subjects.service_registry, _SERVICE_REGISTRY),
    Subject("distributed_registry", "DistributedRegistry", subjects.distributed_registry, _DISTRIBUTED_REGISTRY),
    Subject("message_router", "MessageRouter", subjects.router, _ROUTER),
    Subject("multi_hop_router", "MultiHopRouter", subjects.hop_router, _HOP_ROUTER),
    Subject("connection_pool", "PooledConnectionManager", subjects.http_pool, _HTTP_POOL),
    Subject("connection_pool", "WebSocketConnectionPool", subjects.websocket_pool, _WEBSOCKET_POOL),
    Subject("connection_pool", "CircuitBreaker", subjects.breaker, _BREAKER),
    Subject("persistent_offline_queue", "PersistentOfflineQueue", subjects.offline_queue, _OFFLINE_QUEUE),
    Subject("message_queue", "MessageQueue", subjects.message_queue, _MESSAGE_QUEUE),
)
CALLS = {
    f"{subject.name}: {call.label or ', then '.join(call.methods)}": (subject, call)
    for subject in SUBJECTS
    for call in subject.calls
}
"""By the names of their rows."""
