"""Fixtures of the agents' tests."""

import os
import sys

from agent_mesh import start_node  # noqa: F401

os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"  # or importing the SDK warns
collect_ignore = ["test_mcp_agents.py", "test_agent_command.py"] if sys.version_info < (3, 11) else []  # as mcp needs
