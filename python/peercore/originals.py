"""Detects overridden and patched methods.

A fast path may do the work of a method without calling it. That would bypass an application's override or a test's
mock, so the fast path first checks that the method is still the original.
"""

from __future__ import annotations


class Originals:
    """A snapshot of some methods of a class. Create it right after the class, before anything can patch them."""

    def __init__(self, cls: type, *names: str) -> None:
        self._methods = {name: getattr(cls, name) for name in names}

    def overridden(self, instance: object, *names: str) -> bool:
        """Return whether any named method was replaced: on `instance`, by a subclass, or by patching the class."""
        cls = type(instance)
        own = instance.__dict__
        for name in names:  # noqa: SIM110  # `any` takes three times as long, at each registration
            if name in own or getattr(cls, name) is not self._methods[name]:
                return True
        return False
