"""Detects overridden and patched methods."""

from __future__ import annotations


class Originals:
    """Some methods of a class as they are when this is made, which is right after the class.

    A fast path may skip a method only while it is not replaced: in a subclass, in the object,
    or in the class itself, as `unittest.mock.patch.object` does.
    """

    def __init__(self, cls: type, *names: str) -> None:
        self._methods = {name: getattr(cls, name) for name in names}

    def overridden(self, instance: object, *names: str) -> bool:
        """Whether one of these is another one in `instance`, which is of that class or of a subclass."""
        cls = type(instance)
        own = instance.__dict__
        for name in names:  # noqa: SIM110  # `any` takes three times as long, at each registration
            if name in own or getattr(cls, name) is not self._methods[name]:
                return True
        return False
