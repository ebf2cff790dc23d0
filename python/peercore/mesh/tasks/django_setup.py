"""Sets Django up in a worker's child processes.

A child is a new interpreter that imports only the task's module. If that module imports a model, Django must have been
set up first, which ``manage.py`` has done only for the worker itself.
"""

from __future__ import annotations

import importlib
import os
import sys
import traceback


def settings_module() -> str | None:
    """Return the settings module from which this process has set Django up, if a child can import it."""
    registry = getattr(sys.modules.get("django.apps"), "apps", None)
    if registry is None or not registry.apps_ready:
        return None
    name: str | None = sys.modules["django.conf"].settings.SETTINGS_MODULE  # None after `settings.configure()`
    return None if name == "__main__" else name


def set_up(settings: str) -> None:
    """Call ``django.setup()``. A failure is only printed, because the task may not need Django."""
    os.environ["DJANGO_SETTINGS_MODULE"] = settings
    try:
        importlib.import_module("django").setup()
    except Exception:
        print("A worker's child process continues without Django, because django.setup() failed:", file=sys.stderr)
        traceback.print_exc()
