"""The servers of an MCP host's configuration file, as agents of a mesh."""
