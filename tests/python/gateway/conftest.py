"""Fixtures of the gateway's tests."""

import os
import sys

from meshes import meshes  # noqa: F401

os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"  # or importing the SDK warns
_NEED_MCP = ["test_catalog.py", "test_page.py", "test_servers_http.py", "test_servers_stdio.py", "test_together.py"]
_NEED_MCP += ["test_catalog_odd_items.py", "test_servers_http_faults.py", "test_servers_http_transport.py"]
collect_ignore = _NEED_MCP if sys.version_info < (3, 11) else []
