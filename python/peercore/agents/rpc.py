"""The JSON-RPC 2.0 errors, serialization and wire constants that all parts of this package share.

A caller must know whether a retry is safe. peercore's own errors are therefore either `Refused` (the call has not
run) or `Interrupted` (it may have run). Between nodes, a response is ``[status, body]``, and `pack_error` and
`unpack` preserve that distinction. See docs/internals/formats/agents.md.

The encoders try the native `_core.plain_json` first. It returns None for values that it does not handle, which then
go to the `json` module.
"""

from __future__ import annotations

import dataclasses
import json
import math
from collections.abc import Callable, Collection
from datetime import date, time, timedelta
from enum import Enum
from functools import partial
from typing import Any

from peercore import _core
from peercore.agents import texts

VERSION = 2

# The message types between nodes.
HELLO = "agents.hello"
CHECK = "agents.check"
CALL = "agents.call"
OPEN = "agents.open"
UP = "agents.up"  # frames from the caller
DOWN = "agents.down"  # frames to the caller
STREAM = "agents.stream"
ITEM = "agents.item"

RESULT, ERROR, REFUSED, STALE, STOPPING = range(5)
"""The status of a response. REFUSED: the call did not run. STALE: its token is of an earlier process or link."""

PARSE_ERROR = -32700
INVALID_REQUEST = -32600
METHOD_NOT_FOUND = -32601
INVALID_PARAMS = -32602
INTERNAL_ERROR = -32603
MAX_MESSAGE_BYTES = 16 << 20
_SEARCHES = 256
"""`BodyEncoder` pauses after this many fruitless searches. They cost about what finding one 100 kB string saves."""

_encoder = partial(json.JSONEncoder, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_encode = _encoder().encode


class RpcError(Exception):
    """A JSON-RPC error, with the attributes ``code``, ``message`` and ``data``.

    `Mesh.call` raises it when a call fails. An agent that is a function raises it to respond with an error.
    """

    def __init__(self, code: int, message: str, data: Any = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.data = data

    def as_json(self) -> dict[str, Any]:
        """Return this error as the ``error`` object of a JSON-RPC response."""
        return {"code": self.code, "message": self.message} | ({} if self.data is None else {"data": self.data})

    @staticmethod
    def from_json(error: Any) -> RpcError:
        """Return the `RpcError` for the ``error`` object of a JSON-RPC response.

        A malformed object gives an error with the code -32603, which stands for an internal error.
        """
        match error:
            case {"code": int(code), "message": str(message)}:
                return RpcError(code, message, error.get("data"))
        return RpcError(INTERNAL_ERROR, f"malformed error response: {error!r:.200}")


class Refused(RpcError):
    """The call cannot have run, so another provider may get it."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(code, message, {"may_have_run": False})


class Unreachable(Refused):
    """The called node has not responded, so a later attempt may succeed."""


class Stopping(Refused):
    """The called node takes no more calls, but a successor with its key may."""


class Interrupted(RpcError):
    """The call has no response, and may have run."""

    def __init__(self, message: str) -> None:
        super().__init__(INTERNAL_ERROR, message, {"may_have_run": True})


class NotUnderstood(Interrupted):
    """The response is of a kind that a later release has added, which is not its sender's fault."""


class TimedOut(Interrupted, TimeoutError):
    """The caller's time has run out."""

    def __init__(self, target: str, seconds: float) -> None:
        super().__init__(f"the call to {target!r} has timed out after {seconds:g} s")


def after_running(error: RpcError) -> RpcError:
    """Return the error with ``may_have_run`` set to true, if it has that field. Use it once an agent has run.

    The agent may be passing on the refusal of a nested call, which says nothing about what it did before.
    """
    if isinstance(error.data, dict) and "may_have_run" in error.data:
        return RpcError(error.code, error.message, error.data | {"may_have_run": True})
    return error


def encode(value: Any) -> bytes:
    """Return JSON of at most 16 MiB. Raises ValueError."""
    text = _core.plain_json(value, True)
    if text is not None and len(text) <= MAX_MESSAGE_BYTES:  # it escapes all but ASCII, so UTF-8 may still fit
        return text.encode()
    return _encode_in_python(value)


def encode_again(message: dict[str, Any]) -> bytes:
    """Serialize a decoded message for forwarding. Unlike `encode`, this accepts NaN and has no size limit."""
    return json.dumps(message, ensure_ascii=False, separators=(",", ":")).encode(errors="backslashreplace")


def _encode_in_python(value: Any, as_text: Callable[[Any], str] = _encode) -> bytes:
    try:
        data = as_text(value).encode(errors="backslashreplace")  # which is JSON's own escape for a lone surrogate
    except TypeError as error:
        raise ValueError(str(error)) from None
    except RecursionError:
        raise ValueError("the value is nested too deeply, or contains itself") from None
    if len(data) > MAX_MESSAGE_BYTES:
        raise ValueError(too_large(len(data)))
    return data


def decode(data: bytes) -> Any:
    """Return the value of JSON in UTF-8, of at most 16 MiB. Raises ValueError."""
    if len(data) > MAX_MESSAGE_BYTES:
        raise ValueError(too_large(len(data)))
    try:
        return _core.read_json(data)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


class BodyEncoder:
    """Encodes params or results, and moves their long strings out of the JSON (see texts.py).

    Searching a small value for long strings takes longer than encoding it. The search therefore pauses after many
    fruitless attempts, and resumes with the next large body.
    """

    def __init__(self) -> None:
        self._searches_left = _SEARCHES

    def encode(self, value: Any) -> bytes:
        """Return a body for `decode_body`. It accepts and rejects the same values as the function `encode`."""
        if self._searches_left:
            self._searches_left -= 1
            if body := texts.pack(value, MAX_MESSAGE_BYTES):
                self._searches_left = _SEARCHES
                return body
        text = _core.plain_json(value, True)
        body = text.encode() if text is not None and len(text) <= MAX_MESSAGE_BYTES else _encode_in_python(value)
        if len(body) >= texts.LONG_CHARS:
            self._searches_left = _SEARCHES
        return body


def decode_body(data: bytes) -> Any:
    """As `decode`, for what a `BodyEncoder` returns."""
    if len(data) > MAX_MESSAGE_BYTES:
        raise ValueError(too_large(len(data)))
    try:
        return texts.unpack(data) if data and data[0] == texts.MARK else _core.read_json(data)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


def encode_params(method: object, params: object, encode: Callable[[Any], bytes] = encode) -> bytes:
    """Return the body of a call's params. Raises Refused."""
    if not isinstance(method, str) or not method or not method.isprintable():
        raise Refused(INVALID_REQUEST, f"method must be a printable string, not {method!r:.200}")
    if params is None:
        return b"{}"
    if isinstance(params, (dict, list, tuple)):
        try:
            return encode(params)
        except ValueError:
            pass  # they may contain models, which the fast encoder does not handle
    try:
        if isinstance(params, (dict, list, tuple)) or _is_model(params):
            body = encode_with_models(params)
            if body[0] in b"{[":  # a model may serialize to a scalar, which JSON-RPC does not allow as params
                return body
    except ValueError as error:
        raise Refused(INVALID_PARAMS, f"the params cannot be sent: {error}") from None
    raise Refused(INVALID_PARAMS, f"params must be a dict or a list, not {type(params).__name__}")


def encode_with_models(value: Any) -> bytes:
    """As `encode`, but slower, for a value that may be or hold dataclasses and pydantic models."""
    return _encode_in_python(value, _encoder(default=_json_of_model).encode)


def without_models(value: Any) -> Any:
    """Return a value in which each model is replaced by its JSON. Raises TypeError, ValueError, RecursionError."""
    if isinstance(value, dict):
        return {key: without_models(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [without_models(each) for each in value]
    return _json_of_model(value) if _is_model(value) else value


def _is_model(value: object) -> bool:
    return dataclasses.is_dataclass(type(value)) or hasattr(type(value), "__pydantic_serializer__")


def _json_of_model(value: Any) -> Any:
    """Return what stands for a dataclass or a pydantic model in JSON. Raises TypeError, ValueError."""
    if not _is_model(value):
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    if hasattr(type(value), "model_dump_json"):
        return json.loads(value.model_dump_json(by_alias=True))
    if hasattr(type(value), "__pydantic_serializer__"):  # one of pydantic's dataclasses
        return json.loads(value.__pydantic_serializer__.to_json(value, by_alias=True))
    fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return json.loads(_encoder(default=_json_of_field).encode(fields))


def _json_of_field(value: Any) -> Any:
    """Convert the common types of dataclass fields to JSON values, as pydantic does."""
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):  # an ISO 8601 duration
        return f"{'-' if value.days < 0 else ''}PT{abs(value).total_seconds():f}S"
    if isinstance(value, set | frozenset):
        return list(value)
    # These are matched by name, so that most programs need not import their modules.
    if any(each.__name__ in ("UUID", "Decimal", "PurePath") for each in type(value).__mro__):
        return str(value)
    return _json_of_model(value)


def read_message(data: bytes) -> dict[str, Any]:
    """Return a client's request, notification or response. Raises Refused."""
    try:
        message = decode(data)
    except ValueError as error:
        if len(data) > MAX_MESSAGE_BYTES:
            raise Refused(INVALID_REQUEST, str(error)) from None
        raise Refused(PARSE_ERROR, f"the message is not JSON: {error}") from None
    if not isinstance(message, dict):
        raise Refused(INVALID_REQUEST, f"expected one JSON-RPC message, not a {type(message).__name__}")
    if "method" in message and not (isinstance(message["method"], str) and is_id(message.get("id", 0))):
        raise Refused(INVALID_REQUEST, 'a request must have a string as "method", and a string or number as "id"')
    if "id" in message and message.keys().isdisjoint(("method", "result", "error")):
        raise Refused(INVALID_REQUEST, 'a message with an "id" must have a "method", a "result" or an "error"')
    return message


def salvage(data: bytes) -> dict[str, Any]:
    """Return what can be read of a damaged message, so that whoever waits for its id can get a response."""
    try:
        message = json.loads(data.decode(errors="replace"), strict=False)
    except ValueError, RecursionError:
        return {}
    return message if isinstance(message, dict) else {}


def request_id_in(data: bytes) -> Any:
    """Return the id for the error response to a rejected message: None, unless it is a request with a readable id."""
    message = salvage(data)
    is_request = is_id(message.get("id")) and ("method" in message or message.keys().isdisjoint(("result", "error")))
    return message["id"] if is_request else None


def mcp_params(params: Any) -> dict[str, Any]:
    """Return the params of a request to an MCP server. Raises Refused."""
    if not isinstance(params, dict):
        raise Refused(INVALID_PARAMS, f"the params of an MCP request must be an object, not {type(params).__name__}")
    return params


def too_large(size: int) -> str:
    """Return the error message for an oversized message."""
    return f"a message of {size} bytes exceeds the limit of 16 MiB"


def is_id(value: object) -> bool:
    """Return whether a request may have this id."""
    return type(value) is int or (type(value) is float and math.isfinite(value)) or type(value) is str


def find_id(given: object, ids: Collection[Any]) -> Any:
    """Return the one of `ids` that is meant, or None. Some programs write the id 1 as "1", or the reverse."""
    if not is_id(given):
        return None
    return given if given in ids else next((each for each in ids if str(each) == str(given)), None)


def result_response(request_id: Any, result: Any) -> dict[str, Any]:
    """Return the response to a request that has succeeded."""
    return {"jsonrpc": "2.0", "id": request_id, "result": result}


def error_response(request_id: Any, error: RpcError) -> dict[str, Any]:
    """Return the response to a request that has failed."""
    return {"jsonrpc": "2.0", "id": request_id, "error": error.as_json()}


def pack_error(error: RpcError) -> list[Any]:
    """Return the ``[status, body]`` response for an error."""
    try:
        if isinstance(error, Refused):
            return [STOPPING if isinstance(error, Stopping) else REFUSED, encode(error.as_json())]
        return [ERROR, encode(after_running(error).as_json())]
    except ValueError as problem:
        return pack_error(unsendable(problem))


def unsendable(problem: ValueError) -> Interrupted:
    """Return what is sent in place of an error that `encode` refuses."""
    return Interrupted(f"the agent's error cannot be sent: {problem}")


def unpack(response: Any, node_id: str) -> Any:
    """Return the result in a ``[status, body]`` response, or raise its RpcError.

    `Interrupted` is raised only for a response that cannot be read.
    """
    try:
        status, body, *_ = response
        if type(response) is list and type(status) is int and status > STOPPING:
            raise NotUnderstood(f"the node {node_id} sent a response of the unknown kind {status}: upgrade peercore")
        value = decode_body(body)
    except TypeError, ValueError, LookupError:
        status = value = None

    if status == RESULT:
        return value
    if status not in (ERROR, REFUSED, STOPPING) or not isinstance(value, dict):
        raise Interrupted(f"the node {node_id} sent a malformed response")
    error = RpcError.from_json(value)
    if status == ERROR:
        raise after_running(error)
    if status == REFUSED:
        raise Refused(error.code, error.message)
    raise Stopping(error.code, error.message)
