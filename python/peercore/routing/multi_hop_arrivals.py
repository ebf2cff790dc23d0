"""Gives incoming messages to the decider, and those that are for this node to their handlers (contract B3)."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.queue.errors import QueueFull
from peercore.routing.multi_hop_learning import ADVERTISEMENT

if TYPE_CHECKING:
    from peercore.routing.multi_hop_backlog import Backlog
    from peercore.routing.multi_hop_router import MultiHopRouter

logger = get_logger("services.multi_hop_router")

CONFIRMATION = "multi_hop_confirmation"
"""`payload["type"]` of a confirmation: the destination's, or the last native node's if that one is a v1.2 node."""
HANDLER_PATIENCE_S = 1.0
"""How long the answer to the sender waits for handlers. They go on after it."""
_PAYLOAD = "payload"


class HopArrivals:
    """Takes messages of other nodes for a router. over_link: they come as texts, for `read`."""

    def __init__(self, router: MultiHopRouter, *, over_link: bool = False) -> None:
        self._router = router
        self._over_link = over_link

    def is_local(self, data: Any) -> bool:
        """Whether a message is for this node. Its handler may then take a while."""
        return _destination(data) == self._router.entity_id

    def read(self, text: bytes) -> Any:
        """Return the message in a JSON text. What goes on to another node keeps its payload as it came, in bytes."""
        if self._router._signatures.required:
            return _core.read_json_body(text)
        data = _core.read_hop_message(text)
        payload = data.get(_PAYLOAD) if isinstance(data, dict) else None
        if isinstance(payload, bytes) and (not data.get("forward") or self.is_local(data)):
            data[_PAYLOAD] = _core.read_json_body(payload)
        return data

    async def take(self, messages: list[Any], read: Callable[[Any], Any] = lambda data: data) -> list[str]:
        """Take messages in their order. A handler that takes long holds up neither the others nor the answer.

        read: makes the message of each that Python has to see, where they come as texts. What it raises is raised.
        """
        router = self._router
        results = self._pass_on(messages)

        async def receive(place: int, data: Any) -> None:
            results[place] = await self._receive(_sender(data), data) or "malformed"

        handled = []
        try:
            left = {place: read(messages[place]) for place, result in enumerate(results) if not result}
            for place, data in left.items():
                if not self.is_local(data):
                    await receive(place, data)
                    continue
                results[place] = "local"  # unless its handler is through in time
                if not (task := router._dispatcher.begin(receive, place, data)).done():
                    task.add_done_callback(self._handled)
                    handled.append(task)
        finally:
            self._look()
        if handled:
            await asyncio.wait(handled, timeout=HANDLER_PATIENCE_S)
        return list(results)

    def _handled(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():  # by `stop`
            self._look()

    def _pass_on(self, messages: list[Any]) -> list[str]:
        """Queue those for other nodes natively, unless Python code has to see them. "" for each that is left."""
        router = self._router
        if router._forwarding.direct and not router._stopped and not router._overrides("get_route"):
            return router._forwarding.pass_on(messages, self._over_link)
        return [""] * len(messages)

    async def learn(self, sender: Any, data: Any) -> str:
        """Take in a neighbour's advertisement of routes; "" if it is none, or this router learns none."""
        learner = self._router._learner
        if learner is None or not isinstance(data, dict) or data.get("type") != ADVERTISEMENT:
            return ""
        if self._router._signatures.required and not (await self._authentic(data) and learner.is_news(data)):
            self._router._forwarding.count("unauthenticated")
            return "unauthenticated"
        return "learnt" if learner.receive(sender, data) else "malformed"

    async def receive(self, sender: Any, data: Any) -> str:
        """Take a message. Return what became of it, as the counters name it; "" if it is none for a router."""
        arrival = await self._receive(sender, data)
        self._look()
        return arrival

    def _look(self) -> None:
        """Act on what has come: tell who waits for a confirmation, and send what can go on."""
        self._router._settled()
        self._router._wake()

    async def _receive(self, sender: Any, data: Any) -> str:
        router, forwarding = self._router, self._router._forwarding
        if isinstance(data, dict) and not data.get("forward"):
            return await self.learn(sender, data)
        message_id = ""
        if not await self._authentic(data):
            arrival = "unauthenticated"
            forwarding.count(arrival)
        elif router._stopped and not self.is_local(data) and not router._keeps_on():
            arrival = "queue_full"  # its sender has it still; here nobody would send or save it
            forwarding.count(arrival)
        else:
            if router._overrides("get_route"):
                router._ask_for_route(_destination(data))
            arrival, message_id = forwarding.receive(sender, data, self._over_link)
        if arrival == "local":
            arrival = await self._deliver(message_id, data)
        elif arrival == "queued" and router._backlog is not None:
            arrival = await self._keep(router._backlog, message_id)
        if not forwarding.direct:
            self._tell(message_id, arrival, sender, data)
        return arrival

    async def _keep(self, backlog: Backlog, message_id: str) -> str:
        """Have a message on disk before its sender is told that it was taken."""
        try:
            if await backlog.keep(message_id):
                return "queued"
            arrival = "duplicate"
        except Exception as error:
            arrival = "queue_full"
            if not isinstance(error, QueueFull):
                logger.exception(
                    "Message %s cannot be stored and is refused", message_id, extra={"message_id": message_id}
                )
        self._router._forwarding.count(arrival)
        return arrival

    async def _authentic(self, data: Any) -> bool:
        signatures = self._router._signatures
        return not signatures.required or await signatures.valid(data, self._router.entity_id)

    def _tell(self, message_id: str, arrival: str, sender: Any, data: Any) -> None:
        router = self._router
        if message_id:  # it could be read
            for node in data["forward"].get("path", ()):
                if node != sender:
                    router._trace.note(message_id, "passed", node)
        router._trace.note(message_id, arrival, str(sender))
        callback = router._options.last_result
        if callback is not None:
            try:
                callback(message_id, arrival)
            except Exception:
                logger.exception("last_result failed for %s", message_id, extra={"message_id": message_id})

    async def _deliver(self, message_id: str, data: dict[str, Any]) -> str:
        """Hand a message to its handler, plain or async (fault B-F17). It counts as delivered after that."""
        forwarding = self._router._forwarding
        payload = data.get("payload", {})
        kind = payload.get("type", "default")
        if kind == CONFIRMATION:
            forwarding.confirm(str(payload.get("message_id")), str(data["forward"].get("original_sender")))
            forwarding.handled(message_id, "confirmed")
            return "confirmed"
        if self._router._handling >= max(self._router.max_queue_size, 1):
            forwarding.handled(message_id, "queue_full")
            return "queue_full"
        self._router._handling += 1
        outcome = "handler_error"  # also when it is cancelled
        try:
            handler = self._router._message_handlers.get(kind) if isinstance(kind, Hashable) else None
            if handler is None:
                logger.warning(
                    "No handler for messages of type %r", kind, extra={"message_id": message_id, "message_type": kind}
                )
                outcome = "no_handler"
            else:
                result = handler(payload)
                if result is not None and inspect.isawaitable(result):
                    await result
                outcome = "local"
        except Exception:
            logger.exception(
                "The handler of %r failed for message %s",
                kind,
                message_id,
                extra={"message_id": message_id, "message_type": kind},
            )
        finally:
            self._router._handling -= 1
            forwarding.handled(message_id, outcome)
        return outcome


def _sender(data: Any) -> str:
    """Return the node that a message comes from: the last one on its path."""
    forward = data.get("forward") if isinstance(data, dict) else None
    path = forward.get("path") if isinstance(forward, dict) else None
    return str(path[-1]) if isinstance(path, list) and path else ""


def _destination(data: Any) -> str:
    forward = data.get("forward") if isinstance(data, dict) else None
    destination = forward.get("final_destination") if isinstance(forward, dict) else None
    return destination if isinstance(destination, str) else ""
