"""Turns an attempt's final response into what the call returns or raises."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, NamedTuple

from peercore.pool.call import Call, CallKind
from peercore.pool.error_import import import_errors
from peercore.pool.lost_request import lost_request
from peercore.pool.peer import Peer
from peercore.pool.response import (
    FullResponse,
    PooledResponse,
    RequestInfo,
    body_value,
    discard_body,
    full_response,
    read_error_body,
)
lazy from peercore.pool import errors

if TYPE_CHECKING:
    from peercore import _core
    from peercore.pool.aiohttp_exchange import AiohttpExchange

    Exchange = _core.HttpExchange | AiohttpExchange

CLIENT_ERROR = 400
TOO_MANY_REQUESTS = 429
SERVER_ERROR = 500


class Refusal(NamedTuple):
    """Wraps the error for a status below 500 or a busy agent's refusal, which the breaker counts as a success."""

    error: Exception


async def result_of(peer: Peer, call: Call, exchange: Exchange, info: RequestInfo) -> Any:
    """Return the decoded body, an open response, a FullResponse or a `Refusal`, as the call asks.

    Raises the exchange's error, ServerError for a status of 500 or more, and errors of decoding the body. Raises
    TooManyRequests for a limiter's rejection that may be retried.
    """
    if call.kind is CallKind.SINGLE_POST and exchange.status:  # the status counts even if the body is broken
        return await _single_post_result(exchange, info)
    if info.history and (lost := await lost_request(peer, call, info, exchange.status, exchange.content_type)):
        exchange.cancel()  # a stream is still open
        return Refusal(lost)
    status = exchange.status
    if exchange.failed and not (status >= CLIENT_ERROR and await _has_broken_body(exchange)):
        raise (await import_errors()).failure_of(exchange, info)
    is_error = exchange.failed or _is_error(call, status)
    check = call.raise_for_status
    response = PooledResponse._for_call(call, exchange, info) if check or not call.read_response else None
    if response is not None and (is_error or (check and status >= CLIENT_ERROR)):
        await response._buffer_error_body()
    if response is not None and check and call.kind is not CallKind.CONNECT:
        try:
            if callable(check):
                await check(response)
            elif status < SERVER_ERROR:
                response.raise_for_status()
        except BaseException as error:
            response.release()
            if status >= SERVER_ERROR or not isinstance(error, Exception):
                raise
            return Refusal(error)
    if is_error:
        content = exchange.take() if response is None else response._error_body()
        exchange.cancel()
        return await _status_error(call, full_response(exchange, content, info))
    if not call.read_response:
        return response
    content = exchange.take() if response is None else await response.read()
    if call.kind is CallKind.FULL:
        return full_response(exchange, content, info)
    if call.returns_bytes:
        return content
    try:
        return body_value(content, exchange.content_type)
    except (json.JSONDecodeError, UnicodeDecodeError) as error:
        if call.kind is CallKind.JSON_POST:  # the agent has taken the message, and its reply may not be needed
            return Refusal(error)
        raise


def _is_error(call: Call, status: int) -> bool:
    """Return whether a response with this status makes the call raise, whatever a `raise_for_status` function does."""
    if call.kind is CallKind.JSON_POST:
        return status >= 300 or 0 < status < 200
    if call.raise_for_status is None:  # a 4xx's body would pass for a result
        raises_for_4xx = call.kind is CallKind.BODY
    else:
        raises_for_4xx = bool(call.raise_for_status) and not callable(call.raise_for_status)
    return status >= (CLIENT_ERROR if raises_for_4xx else SERVER_ERROR)


async def _has_broken_body(exchange: Exchange) -> bool:
    """Return whether only the body has failed, which must not hide an error's status.

    A server that rejects a request without reading it ends the connection with a reset.
    """
    await import_errors()
    failure = errors.failure_of(exchange).with_traceback(None)
    return isinstance(failure, errors.ClientError) and not isinstance(failure, (errors.AnswerTooLarge, TimeoutError))


async def _status_error(call: Call, response: FullResponse) -> Refusal:
    """Return the error for a status that shows a healthy peer. Raise it if the peer has failed, or asks for a retry."""
    await import_errors()
    info = response.request_info
    arguments = response.status, response.headers, response.content, response.reason, info
    if response.status >= SERVER_ERROR:
        is_checked = call.raise_for_status and not callable(call.raise_for_status)
        kind = errors.ServerStatusError if is_checked else errors.ServerError
        if call.was_refused:
            return Refusal(kind(*arguments))
        raise kind(*arguments)
    if response.status == TOO_MANY_REQUESTS and "retry-after" in response.headers:
        call.record_rejection(after_redirect=info.method != call.method)
        raise errors.TooManyRequests(*arguments)
    error = errors.StatusError(response.status, response.reason, response.headers, info)
    error.body = response.content
    return Refusal(error)


async def _single_post_result(exchange: Exchange, info: RequestInfo) -> FullResponse:
    """Return the response, without the body of a 2xx. A 5xx raises ServerError, so that the breaker counts it."""
    if 200 <= exchange.status < 300:
        await discard_body(exchange)
        return full_response(exchange, b"", info)
    body = await read_error_body(exchange)
    response = full_response(exchange, body, info)
    if response.status >= SERVER_ERROR:
        raise (await import_errors()).ServerError(response.status, response.headers, body, response.reason, info)
    return response
