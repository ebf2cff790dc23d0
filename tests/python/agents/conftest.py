"""Fixtures of the agents' tests."""

import os

from agent_mesh import start_node  # noqa: F401
from meshes import meshes  # noqa: F401

os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"  # or importing the SDK warns
