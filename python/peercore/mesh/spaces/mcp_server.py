"""Exposes a space to language models as a Model Context Protocol (MCP) server.

The operations are in tools.py. This module registers them with the optional MCP SDK, and works around three of its
habits: it configures global logging, hides error messages, and parses string arguments as JSON.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Annotated, Any

from peercore.base.extras import needs_extra
from peercore.groups.errors import NotPermitted
from peercore.mesh.spaces.space import Space
from peercore.mesh.spaces.tools import Json, Tools

with needs_extra("mcp", "A space as an MCP server"):
    from mcp.server import MCPServer
    from mcp.server.mcpserver.exceptions import ToolError
    from mcp_types import ToolAnnotations
    from pydantic import SkipValidation, WithJsonSchema

_JSON_TYPES = ("string", "number", "boolean", "object", "array", "null")
_Verbatim = Annotated[str, SkipValidation, WithJsonSchema({"anyOf": [{"type": each} for each in _JSON_TYPES]})]
"""Any JSON value. It is declared as `str`, because the SDK would otherwise parse strings such as "null"."""


def server_of(space: Space) -> MCPServer[Any]:
    """Return a server with the `Tools` of a space."""
    # The SDK sets up the whole program's logging, unless the root logger has a handler.
    placeholder = logging.NullHandler()
    logging.root.addHandler(placeholder)
    server: MCPServer[Any] = MCPServer(space.name, instructions="A memory and an event log that a team shares.")
    logging.root.removeHandler(placeholder)

    for name in Tools.NAMES:
        tool = getattr(Tools(space), name)
        hints = ToolAnnotations(read_only_hint=name in ("get", "list", "read"))
        server.add_tool(_adapt_to_sdk(tool), description=inspect.getdoc(tool), annotations=hints)
    return server


def _adapt_to_sdk(tool: Callable[..., Awaitable[Json]]) -> Callable[..., Awaitable[Json]]:
    """Wrap a tool so that its errors reach the model, and its `Any` arguments arrive unchanged.

    The SDK hides the message of every error except `ToolError`, but a model needs it to correct its call.
    """

    @wraps(tool)
    async def call(**arguments: Any) -> Json:
        try:
            return await tool(**arguments)
        except (ValueError, TypeError, OSError, NotPermitted) as error:
            raise ToolError(str(error)) from error

    signature = inspect.signature(tool, eval_str=True)
    parameters = [
        parameter.replace(annotation=_Verbatim) if parameter.annotation is Any else parameter
        for parameter in signature.parameters.values()
    ]
    vars(call)["__signature__"] = signature.replace(parameters=parameters)
    return call
