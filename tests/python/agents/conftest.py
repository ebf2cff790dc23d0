"""Fixtures of the agents' tests."""

import os
import sys

from agent_mesh import start_node  # noqa: F401
from meshes import meshes  # noqa: F401

os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"  # or importing the SDK warns
_NEED_MCP = ["test_mcp_agents.py", "test_agent_command.py", "test_agent_connect.py", "test_clients_in_a_mesh.py"]
collect_ignore = _NEED_MCP if sys.version_info < (3, 11) else []
