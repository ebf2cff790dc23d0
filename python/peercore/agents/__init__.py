"""Agents are MCP servers, A2A handlers and functions that other nodes call by name or by capability."""

from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.agents.access import caller
from peercore.agents.records import Peer
from peercore.agents.rpc import RpcError
from peercore.base import submodules

if TYPE_CHECKING:
    from peercore.agents.node import P2PNode

__all__ = ["P2PNode", "Peer", "RpcError", "caller"]
__dir__ = partial(submodules.names, __name__)


def __getattr__(name: str) -> Any:
    return submodules.load(__name__, "node").P2PNode if name == "P2PNode" else submodules.load(__name__, name)
