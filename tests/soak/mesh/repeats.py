"""Which mail, messages of a group and events the manual lets a member get again."""

from __future__ import annotations

from tests.soak.mesh.ways import EVENT, GROUP, MAIL, Id

Message = tuple[str, Id]
"""A way and an id."""


class Repeats:
    """Of one member. Each excuse is good for one repeat. forgotten: what may also come after later messages."""

    def __init__(self) -> None:
        self.forgotten: set[Message] = set()
        self._arrivals: list[tuple[int, Message]] = []  # each with the life in which it came
        self._excused: set[Message] = set()
        self._unsaved: dict[Message, int] | None = None  # while the disk is full: mail, and the life that handled it
        self._saving: set[Message] = set()  # such mail of the present life, once there is room again
        self._backup: tuple[int, set[Message]] = 0, set()  # the number of arrivals before it, and what it lacks of them

    def arrive(self, life: int, message: Message) -> bool:
        """Enter an arrival, and return whether it may be a repeat."""
        is_excused = message in self._excused
        self._excused.discard(message)
        self._arrivals.append((life, message))
        if message[0] == EVENT:
            self._excused.add(message)
        elif message[0] == MAIL and self._unsaved is not None:
            self._unsaved[message] = life
            self._forget({message})
        return is_excused

    def acknowledge(self, event: Id) -> None:
        """Not even a crash repeats an acknowledged event."""
        self._excused.discard((EVENT, event))

    def crash(self, life: int, *, is_saving: bool) -> None:
        """A crash may come between a handler and the note that it has run. is_saving: its disk was just freed."""
        self._excused |= self._latest(life)
        if is_saving:
            self._forget(self._saving)

    def lose_power(self) -> None:
        """A member notes without a sync which mail and which of a group's messages it has handled."""
        self._forget({message for _, message in self._arrivals if message[0] in (MAIL, GROUP)})

    def fill_disk(self, life: int) -> None:
        """The notes of the mail that was handled last may still be on their way to the disk."""
        self._unsaved = {message: life for message in self._latest(life) if message[0] == MAIL}
        self._excused |= self._unsaved.keys()

    def free_disk(self, life: int) -> None:
        """The life that runs now can save what it has handled. Those that have ended could not."""
        self._saving = {message for message, handled_in in self._unsaved.items() if handled_in == life}
        self._excused -= self._saving
        self._unsaved = None

    def back_up(self, life: int, *, is_saving: bool) -> None:
        """A copy of a running member's folder is what a crash would leave."""
        self._backup = len(self._arrivals), self._excused | self._latest(life) | (self._saving if is_saving else set())

    def restore(self) -> None:
        """The folder knows of no arrival after its backup."""
        count, lacking = self._backup
        self._forget(lacking | {message for _, message in self._arrivals[count:]})

    def _forget(self, messages: set[Message]) -> None:
        self._excused |= messages
        self.forgotten |= messages

    def _latest(self, life: int) -> set[Message]:
        """Return the last mail and the last message of a group that each process has brought to this life."""
        handled = (message for each, message in self._arrivals if each == life and message[0] != EVENT)
        return set({(way, sent.sender, sent.life): (way, sent) for way, sent in handled}.values())
