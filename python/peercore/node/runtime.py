"""Tracks whether a node is running, and on which event loop.

Each start creates a new core, possibly on another loop, so the parts of a node cannot keep either. They share one
`Runtime` instead, which `Node.start` and `Node.stop` update.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from peercore import _core
from peercore.base.options import check_text
from peercore.node.errors import NodeClosed


class Runtime:
    """Gives the parts of a node its core and its event loop, which change with each start."""

    def __init__(self) -> None:
        self.core: _core.Node | None = None  # set from the start until the links are closed
        self.loop: asyncio.AbstractEventLoop | None = None
        self.send_hooks: list[Callable[[str], None]] = []  # each gets the peer id, and may add that peer

    def live_core(self) -> _core.Node | None:
        """Return the core, or None if there is none or it has ended by itself, as after a fork."""
        return self.core if self.core is not None and self.core.running else None

    def require_core(self, peer_id: str = "", message_type: object = "") -> _core.Node:
        """Return the core or raise NodeClosed. For a message, also check its arguments and run the send hooks."""
        if not (isinstance(peer_id, str) and isinstance(message_type, str)):
            check_text(peer_id=peer_id, message_type=message_type)
        if self.core is None:
            raise NodeClosed("the node is not running: use `async with node`, or await node.start()")
        self.check_loop()
        for hook in self.send_hooks:
            if peer_id:
                hook(peer_id)
        return self.core

    def check_loop(self) -> None:
        """Raise RuntimeError if the node runs on another loop than the caller, whose wait would never end."""
        if self.core is not None and asyncio._get_running_loop() is not self.loop:
            raise RuntimeError(
                f"this mesh or node belongs to another event loop, {self.loop!r}, on which it was started: await it "
                "there, or use peercore.SyncMesh, which any thread may call"
            )

    def has_outlived_its_loop(self) -> bool:
        """Return whether the node's loop was closed before the node was stopped."""
        return self.core is not None and self.loop is not None and self.loop.is_closed()
