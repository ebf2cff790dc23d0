"""The gateway, which opens a mesh to programs that speak only MCP, A2A (agent-to-agent) or plain HTTP.

Such programs cannot join a mesh, so one member serves HTTP and makes their calls under its own identity. gateways.py
creates the ASGI application for `Mesh.asgi_app`, and server.py runs it for ``peercore mesh up --http``.

One MCP tool call passes through these files:

1. app.py checks the request's origin and token (guard.py), and routes it.
2. mcp_http.py finds its *channel*, an open session into the mesh (mcp_channel.py, mcp_stateless.py). For
   ``/mcp/MEMBER/AGENT``, the channel leads straight to that agent.
3. For ``/mcp``, it leads to the *catalog*, a virtual MCP server that combines all MCP servers in the mesh. catalog.py
   keeps a *listing* of each one's tools, prompts and resources (listing.py, item_schemas.py).
4. catalog_session.py looks up the tool's agent (catalog_index.py), and forwards the call (upstream.py).
5. The result returns through the channel into a *reply*, an HTTP response that can stream (responses.py).

a2a_http.py serves A2A agents, and topics_http.py serves topics. page.py serves the dashboard, with data from
overview.py, sources.py and stuck_work.py.

The files also use these terms:

- A *host* is an MCP client application, such as an editor.
- Older versions of MCP begin a session with a *handshake* (``initialize``). The *stateless* version has none: each
  request carries the version and the client's capabilities in an *envelope* in its ``_meta``.
- *Spread* agents are interchangeable replicas on several members, over which calls are load balanced.
- `Refused` means that a call has not run, and `Interrupted` that it may have.
"""
