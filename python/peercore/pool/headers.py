"""The header fields of the HTTP pool's requests, responses and errors."""

from __future__ import annotations

from typing import Any


class Headers(dict[str, str]):
    """The headers of a request or response, as a dict that ignores the case of names.

    The values of a repeated header are joined with a comma and a space. The attribute ``raw`` lists the
    ``(name, value)`` pairs as they were sent.
    """

    __slots__ = ("raw",)

    def __init__(self, raw: list[tuple[str, str]]) -> None:
        self.raw = raw
        values: dict[str, str] = {}
        for name, value in raw:
            key = name.lower()
            values[key] = f"{values[key]}, {value}" if key in values else value
        super().__init__(values)

    def __getitem__(self, name: str) -> str:
        return super().__getitem__(name.lower())

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and super().__contains__(name.lower())

    def get(self, name: str, default: Any = None) -> Any:
        """Return the value of the named header, or `default` if there is none."""
        return super().get(name.lower(), default)

    def getall(self, name: str, default: Any = ()) -> list[str]:
        """Return a list of all values of the named header, in order. Use it for ``Set-Cookie``.

        If there is no such header, the result is `default`, or an empty list if you gave no default.
        """
        found = [value for given, value in self.raw if given.lower() == name.lower()]
        return found if found or default == () else default

    def getone(self, name: str, default: Any = None) -> Any:
        """Return the first value of the named header, or `default` if there is none."""
        return self.getall(name, [default])[0]

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.raw,)
