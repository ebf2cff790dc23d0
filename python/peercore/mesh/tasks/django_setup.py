"""Sets Django up in a worker's child processes.

A child is a new interpreter that imports only the task's module. If that module imports a model, Django must have been
set up first, which ``manage.py`` has done only for the worker itself.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Iterable

from peercore.base.logs import format_exception


def settings_module() -> str | None:
    """Return the settings module from which this process has set Django up, if a child can import it."""
    registry = getattr(sys.modules.get("django.apps"), "apps", None)
    if registry is None or not registry.apps_ready:
        return None
    name: str | None = sys.modules["django.conf"].settings.SETTINGS_MODULE  # None after `settings.configure()`
    return None if name == "__main__" else name


def set_up(settings: str) -> None:
    """Call ``django.setup()``. A failure is only printed, because the task may not need Django, or set it up itself."""
    os.environ["DJANGO_SETTINGS_MODULE"] = settings
    try:
        importlib.import_module("django").setup()
    except Exception as error:
        print("django.setup() failed in a worker's child process, which imports the task anyway:", file=sys.stderr)
        print(*format_exception(error), sep="", end="", file=sys.stderr)
        _allow_another_setup()


def _allow_another_setup() -> None:
    """Let the task's module call ``django.setup()`` itself, for example after it has installed a database driver.

    Django rejects any setup after a failed one. Its registry is reset only when the next setup begins, because the
    models remain usable if only an app's ``ready()`` has failed.
    """
    registry = getattr(sys.modules.get("django.apps"), "apps", None)
    if registry is None:
        return

    def reset_and_populate(installed_apps: Iterable[str]) -> None:
        del registry.populate
        registry.loading = False
        registry.app_configs.clear()
        registry.populate(installed_apps)

    registry.populate = reset_and_populate
