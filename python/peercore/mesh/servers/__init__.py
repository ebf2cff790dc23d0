"""Offers the servers in an MCP host's configuration file as agents of a mesh.

An *MCP host* is an application such as Claude Code, Cursor or VS Code. Users already list their servers in its
configuration, and `Mesh.load_config` shares them with the other members. Sharing must not expose a secret, or a
server or tool that the user has disabled. When in doubt, a server is left out, and the reason is logged.

One server passes through these files:

1. servers.py reads the file every second, and registers or withdraws agents as it changes.
2. config.py turns the server's settings into an *entry* (`Entry`). syntax.py parses the file, hosts.py picks the
   host's conventions (its *dialect*), and switches.py applies the host's allow and deny lists.
3. An MCP entry becomes a `StdioAgent` (agents/stdio.py), or a `SharedAgent` (shared.py) if all sessions are to use
   one process. An A2A (agent-to-agent) entry becomes an `HttpA2aAgent` (http_a2a.py).
4. An MCP request passes guarded.py, which enforces the entry's tool filter and timeouts, and redacts secrets.
5. The request then goes to a child process (agents/process.py), or to a URL through http_mcp.py and endpoint.py.
   http_rules.py decides on retries and redirects, and http_transport.py configures the HTTP client.

Some terms come from `peercore.agents`:

- A `Connection` carries JSON-RPC messages to and from one server. An `Output` is one message from the server.
- A call runs at most once. `Refused` means that it has not run, and `Interrupted` that it may have.
- Older versions of MCP begin a session with a *handshake* (``initialize``). The *stateless* version has none.
"""
