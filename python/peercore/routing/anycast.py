"""The Python half of an anycast: its attempts, and how their outcomes become a result.

The native half, in ``cpp/bindings/routing/dispatch.cpp``, makes the first attempt of the usual anycast.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from typing import Any, Literal, Protocol

from peercore._core import Send
from peercore.base.failures import unsent
from peercore.routing.delivery import Delivery, Outcome, summarize_anycast, summarize_direct
from peercore.routing.errors import NoAgentAvailable
from peercore.routing.http_service import HttpPeerService
from peercore.routing.options import FIRST, POLICIES, RouterOptions
from peercore.routing.search import Choice, Rule, Search, SearchingRouter

NO_CANDIDATE = "No suitable peer found for anycast"
_MAX_AGENTS = 3


class AnycastingRouter(SearchingRouter, Protocol):
    """What an anycast needs of a `MessageRouter`."""

    _anycast_rule: Rule
    _options: RouterOptions


class SendFailed(Exception):
    """Stands for a false result of ``send_message``, since a `Search` knows only errors."""


def anycast_rule(options: RouterOptions) -> Rule:
    """Return the rule of a router's anycasts, without the wait that its peer service sets."""
    policy = POLICIES[options.anycast]
    if options.anycast == FIRST:
        return Rule(policy, 1, fails_over_after=())
    return Rule(policy, _MAX_AGENTS, fails_over_after=SendFailed if options.raise_transport_errors else Exception)


class Anycast:
    """One message for any agent with a capability. `notes` join the result's errors."""

    def __init__(self, router: AnycastingRouter, message: Any, capability: str, notes: Iterable[str] = ()) -> None:
        self._router = router
        self._message = message
        self._capability = capability
        self._notes = notes
        self._outcomes: dict[str, Outcome] = {}

    async def finish(self, choice: Choice, failure: BaseException | Literal[False] | None = None) -> Delivery:
        """Send the message, beginning with `choice`. With a `failure`, that send has had this outcome already."""
        router = self._router
        search = Search(router, self._capability, router._anycast_rule)
        if failure is False:
            failure = _false_result(router._peer_service)
        if isinstance(choice, Send) and isinstance(failure, Exception):
            self._record_failure(choice, failure)
        try:
            await search.run(self._attempt, choice, failure)
        except Exception as error:
            if search.failed_at is None and not isinstance(error, NoAgentAvailable):  # the registry has raised it
                raise
            if (
                search.failed_at is not None
                and router._options.raise_transport_errors
                and type(error) is not SendFailed
            ):
                raise
            return self._delivery(gave_up=str(error) if search.failed_at is None else "")
        else:
            return self._delivery()
        finally:  # the errors' tracebacks refer to this frame
            del failure
            self._outcomes.clear()

    async def _attempt(self, send: Send) -> None:
        try:
            await self._send(send)
        except Exception as error:
            self._record_failure(send, error)
            raise
        self._outcomes[send.agent] = True
        self._router._end_succeeded(send)

    async def _send(self, send: Send) -> None:
        router, message = self._router, self._message
        if (handler := router._agents.get(send.agent)) is not None:
            if inspect.isawaitable(handled := handler(message)):
                await handled
            return
        uses_endpoint = not router._options.v1_2 or isinstance(router._peer_service, HttpPeerService)
        service, next_hop, keywords = router._way_to(send.agent, send.endpoint if uses_endpoint else None)
        sent = service.send_message(next_hop, message.get("msg_type", "message"), message, **keywords)
        if not (await sent if inspect.isawaitable(sent) else sent):
            raise _false_result(service)

    def _record_failure(self, send: Send, error: Exception) -> None:
        self._outcomes[send.agent] = False if type(error) is SendFailed else error

    def _delivery(self, gave_up: str = "") -> Delivery:
        outcomes, router = self._outcomes, self._router
        if not outcomes:
            reasons = [gave_up] if router._balancer.size(self._capability) else []
            return [], [], [NO_CANDIDATE, *self._notes, *reasons]
        if len(outcomes) == 1 and (router._anycast_rule.max_agents == 1 or True in outcomes.values()):
            recipients, failed, errors = summarize_direct(*outcomes.popitem())
            return recipients, failed, [*errors, *self._notes]
        return summarize_anycast(outcomes, self._notes)


def _false_result(service: Any) -> SendFailed:
    """Call this in the task that has sent, since a service reports its reason to a context variable."""
    return unsent.mark(SendFailed("send_message returned a false result"), unsent.reported_reason(service.send_message))
