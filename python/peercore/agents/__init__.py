"""Agents are MCP servers, A2A handlers and functions that other nodes call by name or by capability."""

from peercore.agents.access import caller
from peercore.agents.node import P2PNode
from peercore.agents.records import Peer
from peercore.agents.rpc import RpcError

__all__ = ["P2PNode", "Peer", "RpcError", "caller"]
