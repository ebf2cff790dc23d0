"""A pytest plugin for the example stack's own tests: what became of each, and which modules its services were."""

import json
import os
import sys
from pathlib import Path

outcomes = {}


def pytest_runtest_logreport(report):
    if report.when == "call" or report.outcome != "passed":
        outcomes[report.nodeid] = report.outcome


def pytest_unconfigure():
    modules = {name: getattr(module, "__name__", None) for name, module in sys.modules.items()}
    modules["message_queue"] = sys.modules["peer_service"].MessageQueue.__module__
    Path(os.environ["STACK_REPORT"]).write_text(json.dumps({"outcomes": outcomes, "modules": modules}))
