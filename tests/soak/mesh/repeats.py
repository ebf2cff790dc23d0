"""Which mail, messages of a group and events the manual lets a member get again."""

from __future__ import annotations

from tests.soak.mesh.ways import EVENT, Id

Message = tuple[str, Id]
"""A way and an id."""


class Repeats:
    """Tracks one member's repeats. Each excuse is good for one repeat."""

    def __init__(self) -> None:
        self._excused: set[Message] = set()
        self._latest: dict[tuple[int, str, str, int], Message] = {}  # by own life, way, sender and the sender's life

    def arrive(self, life: int, message: Message) -> bool:
        """Enter an arrival, and return whether it may be a repeat."""
        is_excused, (way, sent) = message in self._excused, message
        if way == EVENT:
            self._excused.add(message)
        else:
            self._excused.discard(message)
            self._latest[life, way, sent.sender, sent.life] = message
        return is_excused

    def acknowledge(self, event: Id) -> None:
        """Not even a crash repeats an acknowledged event."""
        self._excused.discard((EVENT, event))

    def crash(self, life: int) -> None:
        """A crash may come between a handler and the note that it has run."""
        self._excused.update(message for (each, *_), message in self._latest.items() if each == life)
