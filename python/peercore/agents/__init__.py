"""Remote calls to agents: the MCP servers, A2A handlers and functions that a node offers to other nodes.

A caller names an agent or a capability, and need not know where it runs. Calls can have side effects, so each runs at
most once, and an error says whether it may have run. `P2PNode` (node.py) and `Mesh` both build on core.py.

One call passes through these files:

1. host.py registers the agent, and publishes it in the node's membership record (records.py).
2. On the calling node, directory.py finds the providers, and balancer.py picks one.
3. rpc.py encodes the params. client.py gets a token with a *hello* request, and then sends the call.
4. server.py takes one of the caller's concurrency slots (slots.py), and checks its permission (access.py).
5. The agent runs. It is a function (agent.py), an MCP server in this process (mcp_sdk.py) or in a child process
   (stdio.py), or an A2A handler (a2a_sdk.py). If it is a generator, items.py streams its items to the caller.

The files use these terms:

- A *capability* is a name by which agents are found, such as that of a tool. A *provider* is an agent that has it.
- A *session* is a long-lived, two-way exchange of JSON-RPC messages with one agent (session.py, stream.py).
- A *refused* call has not run, so it may fail over to another provider. An *interrupted* call may have run.
- A *link* is the authenticated connection between two nodes. A *run* is a node's lifetime from start to stop.
- The *gate* (node/gate.py) says whether application code may run while a node starts or shuts down.
- An *MCP host* is an application that uses MCP servers, such as an editor. It is unrelated to the class `Host`.
- Older versions of MCP begin with a *handshake* (``initialize``). The *stateless* version has none: each request
  carries the version and the client's capabilities in an *envelope* in its ``_meta`` (mcp_versions.py).

docs/internals/formats/agents.md specifies the wire format.
"""

from functools import partial

from peercore.agents.access import caller
from peercore.agents.records import Peer
from peercore.agents.rpc import RpcError
from peercore.base import submodules
lazy from peercore.agents.node import P2PNode

__all__ = ["P2PNode", "Peer", "RpcError", "caller"]
__dir__ = partial(submodules.names, __name__)
__getattr__ = partial(submodules.load, __name__)
