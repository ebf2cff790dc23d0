"""The protocol object of each connection that aiohttp opens for the pool.

This module imports aiohttp, so import it only when it is needed.
"""

from __future__ import annotations

import asyncio
import re

from aiohttp.client_proto import ResponseHandler

_AFTER_EMPTY_LINE = re.compile(rb"(?<=\n\r\n)")
_MAX_HEADS = 4
"""The heads that are looked for in one read. Interim responses, such as 100 Continue, precede the final one."""


class PoolProtocol(ResponseHandler):
    """Extends aiohttp's protocol for one connection.

    If a malformed body arrives in the same read as its response's head, aiohttp's parser drops both. With `head_first`,
    the parser gets them separately, so that the status is delivered.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, *, head_first: bool) -> None:
        super().__init__(loop)
        self._head_first = head_first

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the parser."""
        for part in _AFTER_EMPTY_LINE.split(data, _MAX_HEADS) if self._head_first else (data,):
            super().data_received(part)
