"""Fixtures of the gateway's tests."""

import os

from meshes import meshes  # noqa: F401

os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"  # or importing the SDK warns
