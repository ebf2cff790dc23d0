"""The Python half of `MessageRouter.call`: its arguments, its attempts, and how its errors are counted and named.

The native half, in ``cpp/bindings/routing/dispatch.cpp``, makes the first attempt of the usual call.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from peercore import _core
from peercore._core import Send
from peercore.base.failures import unsent
from peercore.base.options import check_text, read_duration
from peercore.routing.call_counts import CallCounts
from peercore.routing.ejections import rejects_only_this_job
from peercore.routing.errors import NoAgentAvailable, name_agent
from peercore.routing.http_service import RequestOptions, pending_call
from peercore.routing.options import LEAST_BUSY
from peercore.routing.search import Choice, Rule, Search, SearchingRouter
lazy from peercore.pool.response import PooledResponse

_MAX_PRIORITY = 2**63 - 1  # the balancer's


class CallingRouter(SearchingRouter, Protocol):
    """What a call needs of a `MessageRouter`."""

    async def request(self, agent_id: str, message: dict[str, Any]) -> Any: ...
    def _watch_stream(self, response: PooledResponse, send: Send, counts: CallCounts, key: str | None) -> None: ...


def read_message(message: Any) -> Any:
    """Return a call's message, as a mapping or as exactly `bytes`."""
    if isinstance(message, bytes):
        return bytes(message)
    if type(message) is not dict and not isinstance(message, Mapping):
        raise TypeError(f"message must be a dict or bytes, not {type(message).__name__}")
    return message


def read_rule(default: Rule, key: object, priority: object, wait: object) -> Rule:
    """Return the rule of a call with these arguments."""
    if key is not None and not isinstance(key, str):
        raise TypeError(f"key must be str, not {type(key).__name__}")
    if not isinstance(priority, int):
        raise TypeError(f"priority must be int, not {type(priority).__name__}")
    if wait is ...:
        seconds = default.wait
    else:
        seconds = math.inf if wait is None else read_duration("wait", wait, allow_zero=True, allow_infinite=True)
    return Rule(
        policy=default.policy if key is None else LEAST_BUSY,
        max_agents=default.max_agents,
        wait=seconds,
        key=key,
        priority=max(-_MAX_PRIORITY, min(priority, _MAX_PRIORITY)),
        outlasts_outage=wait is not ... and 0 < seconds < math.inf,
    )


def read_options(path: str | None, read_response: object, timeout: Any, headers: Any) -> RequestOptions:
    """Return the options of a call with these arguments. The pool checks the timeout and the headers."""
    if path is not None:
        check_text(path=path)
        path.encode()  # a lone surrogate must not look like an agent's failure
    if headers is not None and not isinstance(headers, (dict, Mapping, list)):
        headers = list(headers)  # a failover reads them again, which an iterator would not allow
    return RequestOptions(path, bool(read_response), timeout, headers)


@dataclass(slots=True)
class Call:
    """One call, which `counts` has as active."""

    router: CallingRouter
    message: Any
    capability: str
    rule: Rule
    options: RequestOptions
    counts: CallCounts

    async def finish(self, choice: Choice, error: BaseException | None = None) -> Any:
        """Return the reply, and end the call in `counts`. The arguments are those of `Search.run`."""
        search = Search(self.router, self.capability, self.rule, self.counts)
        try:
            return await search.run(self._attempt, choice, error)
        except Exception as failure:
            # The pool has rejected the call's arguments, so the error is no agent's.
            is_bad_option = not self.options.are_defaults() and type(failure) in (TypeError, ValueError)
            if search.failed_at is not None and not is_bad_option:
                name_agent(failure, search.failed_at, is_own=unsent.is_marked(failure))
            self.counts.end_failed(
                found_agent=not isinstance(failure, NoAgentAvailable),
                is_callers_fault=is_bad_option or rejects_only_this_job(failure),
            )
            raise
        except BaseException:
            self.counts.end_cancelled()
            raise
        finally:  # its traceback refers to this frame
            del error

    async def _attempt(self, send: Send) -> Any:
        router = self.router
        reply = await (self._ask_local_agent(send) if send.agent in router._agents else self._ask_service(send))
        if not self.options.read_response and isinstance(reply, PooledResponse):
            router._watch_stream(reply, send, self.counts, self.rule.key)
        else:
            self.counts.end_replied()
            router._end_succeeded(send)
        return reply

    async def _ask_local_agent(self, send: Send) -> Any:
        try:
            return await self.router.request(send.agent, self.message)
        except NoAgentAvailable as error:  # the caller would send the message again
            raise ConnectionError(f"agent {send.agent!r} took the message, and then failed: {error}") from error

    async def _ask_service(self, send: Send) -> Any:
        """Return the reply that the peer service gets. Raises ConnectionError if ``send_message`` returns none."""
        service, next_hop, keywords = self.router._way_to(send.agent, send.endpoint)
        if _core.returns_replies(service):
            address = keywords.get("registry_address")
            return await _core.post_job(service, next_hop, address, self.message, *self.options)
        message_type = "message" if type(self.message) is bytes else self.message.get("msg_type", "message")
        with pending_call(next_hop, self.options) as call:
            sent = service.send_message(next_hop, message_type, self.message, **keywords)
            result = await sent if inspect.isawaitable(sent) else sent
            if result is True:
                return call.reply
        if not result:
            error = ConnectionError(f"sending to {send.agent!r} failed: send_message returned {result!r}")
            raise unsent.mark(error, unsent.reported_reason(service.send_message))
        return result
