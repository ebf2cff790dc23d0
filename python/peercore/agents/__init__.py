"""Agents on the mesh: MCP servers, A2A handlers and functions, called from any node by name or capability."""

from peercore.agents.access import caller
from peercore.agents.node import P2PNode
from peercore.agents.records import Peer
from peercore.agents.rpc import RpcError

__all__ = ["P2PNode", "Peer", "RpcError", "caller"]
