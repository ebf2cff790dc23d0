"""The registry of the task classes that this process has defined.

A stored job has only the name of its class. After a restart or a takeover, the submitter needs the class itself, to run
the hook and to decode the result. Every subclass of `Task` therefore registers here.

Two modules may define classes of the same name (*namesakes*), and a class may move between deployments. A job therefore
also records its class's *origin*, which is the module. The origin only breaks ties and triggers warnings.
"""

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
"""The classes by name and then by origin, the newest last. A worker ignores this, and runs what `serve` was given."""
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
    outer_classes = qualified_name.rpartition("<locals>.")[2].split(".")[:-1]
    return ".".join([_import_name(module), *outer_classes])


def _import_name(module: str) -> str:
    """Return the name under which another process would import a module. It differs only for the main script."""
    if module not in ("__main__", "__mp_main__"):
        return module
    script = sys.modules.get(module)
    stem = PurePath(getattr(script, "__file__", None) or "__main__").stem
    return printable(getattr(getattr(script, "__spec__", None), "name", stem))


def find(kind: str, origin: str | None) -> type[BaseTask] | None:
    """Return the class of a stored job, or None if it is undefined or ambiguous. Jobs of 0.8.0 have no origin."""
    namesakes = CLASSES.get(kind, {})
    if not namesakes or origin in namesakes:
        return namesakes.get(origin or "")
    *others, latest = namesakes
    if others and origin:
        text = (
            f"The hooks of {origin}.{kind} jobs remain pending, "
            f"because the class is ambiguous: each of {', '.join(namesakes)} has a {kind}"
        )
        _log_once(logging.ERROR, f"{text}: import {origin}, or rename the other classes")
        return None
    if others or origin:
        jobs = f"{origin}.{kind}" if origin else f"a {kind} from an unknown module"
        _log_once(logging.WARNING, f"This member uses {latest}.{kind} as the class for the jobs of {jobs}")
    return namesakes[latest]


def check_replacement(served: type[BaseTask], cls: type[BaseTask]) -> None:
    """Raise ValueError unless `cls` may be served in place of a class of the same name."""
    old = f"{origin_of(served)}.{served.__name__}"
    new = f"{origin_of(cls)}.{cls.__name__}"
    if _import_name(served.__module__) != _import_name(cls.__module__):
        raise ValueError(f"cannot serve both {old} and {new}, because jobs find their class by its name: rename one")
    is_from_factory = cls is not served and "<locals>" in cls.__qualname__  # and so not from a reload
    if old != new or is_from_factory:
        _log_once(logging.WARNING, f"This member now serves {new} in place of {old}, another class of that name")


def warn_if_origin_differs(served: type[BaseTask], origin: object) -> None:
    """Warn if a job's `origin` differs from that of the class that this worker serves under the same name.

    The job runs anyway, because the class may only have moved. A subclass with its base's name causes no warning.
    """
    if not isinstance(origin, str) or origin == origin_of(served):
        return
    kind = served.__name__
    if origin not in (origin_of(each) for each in served.__mro__ if each.__name__ == kind):
        text = f"This worker runs {origin_of(served)}.{kind} for the jobs of {origin[:200]}.{kind}"
        _log_once(logging.WARNING, f"{text}: rename one of them, unless they are the same task")


def _log_once(level: int, text: str) -> None:
    """Log each distinct message once. A message that is throttled now may be logged by a later call.

    Messages contain origins that peers have sent, so both the rate and the memory are bounded.
    """
    if text not in _logged and _log_throttle.admit() is not None:
        if len(_logged) >= _MAX_LOGGED:
            _logged.clear()
        _logged.add(text)
        logger.log(level, "%s", printable(text))
