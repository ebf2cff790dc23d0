"""The task classes of this process. A job names its class, and notes the module only to choose among namesakes."""

from __future__ import annotations

import logging
import sys
from functools import lru_cache
from pathlib import PurePath

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import printable
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.base_task import BaseTask

CLASSES: dict[str, dict[str, type[BaseTask]]] = {}
"""By name and origin, with the latest last. The classes of stored jobs are found here, never what a worker runs."""
_MAX_LOGGED = 1024
_logged: set[str] = set()
_log_throttle = LogThrottle(30, 60.0)


def register(cls: type[BaseTask]) -> None:
    """Note a new class. It replaces one of the same name and origin, as after a reload."""
    others = {origin: each for origin, each in CLASSES.get(cls.__name__, {}).items() if origin != origin_of(cls)}
    CLASSES[cls.__name__] = others | {origin_of(cls): cls}  # a new dict, since another thread may be reading the old


def origin_of(cls: type) -> str:
    """Return the name of a class's module, followed by those of any classes around it."""
    return _origin(cls.__module__, cls.__qualname__)


@lru_cache(maxsize=256)
def _origin(module: str, qualified_name: str) -> str:
    return ".".join([_import_name(module), *qualified_name.rpartition("<locals>.")[2].split(".")[:-1]])


def _import_name(module: str) -> str:
    """A script has the name under which another process would import it."""
    if module not in ("__main__", "__mp_main__"):
        return module
    script = sys.modules.get(module)
    stem = PurePath(getattr(script, "__file__", None) or "__main__").stem
    return printable(getattr(getattr(script, "__spec__", None), "name", stem))


def find(kind: str, origin: str | None) -> type[BaseTask] | None:
    """Return the class of a stored job, or None while this process cannot tell it. 0.8.0 has noted no origin."""
    namesakes = CLASSES.get(kind, {})
    if not namesakes or origin in namesakes:
        return namesakes.get(origin or "")
    *others, latest = namesakes
    if others and origin:
        text = f"The jobs of {origin}.{kind} keep their hooks due, because each of {', '.join(namesakes)} has a {kind}"
        _log_once(logging.ERROR, f"{text}: import {origin}, or rename the other classes")
        return None
    if others or origin:
        jobs = f"{origin}.{kind}" if origin else f"a {kind} from an unknown module"
        _log_once(logging.WARNING, f"This member takes {latest}.{kind} for the class of the jobs of {jobs}")
    return namesakes[latest]


def check_replacement(served: type[BaseTask], cls: type[BaseTask]) -> None:
    """Raise ValueError unless `cls` may be served in place of a class of the same name."""
    old, new = (f"{origin_of(each)}.{each.__name__}" for each in (served, cls))
    if _import_name(served.__module__) != _import_name(cls.__module__):
        raise ValueError(f"cannot serve both {old} and {new}, because jobs find their class by its name: rename one")
    if old != new or (cls is not served and "<locals>" in cls.__qualname__):  # a factory's second class is no reload
        _log_once(logging.WARNING, f"This member now serves {new} in place of {old}, another class of that name")


def report_stand_in(served: type[BaseTask], origin: object) -> None:
    """Warn that a worker runs the jobs of another module's class. It cannot tell a namesake from a moved class."""
    kind = served.__name__
    if isinstance(origin, str) and origin not in (origin_of(each) for each in served.__mro__ if each.__name__ == kind):
        text = f"This worker runs {origin_of(served)}.{kind} for the jobs of {origin[:200]}.{kind}"
        _log_once(logging.WARNING, f"{text}: rename one of them, unless they are the same task")


def _log_once(level: int, text: str) -> None:
    """Peers choose the origins, so the rate and the memory are bounded. A line that is left out may come later."""
    if text not in _logged and _log_throttle.admit() is not None:
        if len(_logged) >= _MAX_LOGGED:
            _logged.clear()
        _logged.add(text)
        logger.log(level, "%s", printable(text))
