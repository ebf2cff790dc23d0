"""Setup for running the manual's fragments."""

import os

from meshes import meshes  # noqa: F401

os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"  # or importing the SDK warns
