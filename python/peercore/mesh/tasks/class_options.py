"""Warns of a task class that sets an option of `submit` as an attribute, as Celery's classes do. It has no effect."""

from __future__ import annotations

import dataclasses
import inspect
from functools import lru_cache

from peercore.mesh.member_list import logger

_OPTIONS = ("priority", "retries", "retry_delay", "timeout", "delay", "needs", "where", "after", "key")


@lru_cache(maxsize=1024)
def warn_of_class_options(cls: type) -> None:
    """Log once for each class. This runs at first use, since logging is rarely configured during an import."""
    fields = {each.name for each in dataclasses.fields(cls)} if dataclasses.is_dataclass(cls) else set()
    for name in _OPTIONS:
        value = inspect.getattr_static(cls, name, None)
        is_method_or_property = hasattr(type(value), "__get__")
        if value is not None and name not in fields and not is_method_or_property:
            message = "%s.%s has no effect on its jobs. Pass %s= when you submit the task, or rename the attribute"
            logger.warning(message, cls.__name__, name, name)
