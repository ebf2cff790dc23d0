"""The gateway: the mesh for programs that speak MCP, A2A or plain HTTP."""
