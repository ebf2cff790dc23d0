"""The members of the mesh: where each one is, and what may happen to it."""

from __future__ import annotations

from dataclasses import dataclass

PUBLIC, HOME, OFFICE = "public", "home", "office"
"""The home is behind an ordinary NAT, and the office behind a symmetric one."""
STEADY, MORTAL, REPLACEABLE, FOLDERLESS = "steady", "mortal", "replaceable", "folderless"
"""A steady member is frozen and cut off, but is one process from the beginning to the end, so its leaks add up. The
others are also killed and restarted. A replaceable member is also removed, and a new one takes its seat. A member
without a folder joins as a new one in each life."""


@dataclass(frozen=True)
class Seat:
    """A host, on which one member runs at a time."""

    name: str
    site: str
    fate: str
    is_hub: bool = False
    listens: bool = True


FOUNDER, GATEWAY, VISITOR = "ann", "gate", "visitor"
SEATS = {
    seat.name: seat
    for seat in (
        Seat(FOUNDER, PUBLIC, MORTAL),
        Seat("hub1", PUBLIC, STEADY, is_hub=True),
        Seat("hub2", PUBLIC, MORTAL, is_hub=True),
        Seat(GATEWAY, PUBLIC, STEADY),
        Seat("bea", PUBLIC, REPLACEABLE),
        Seat("cal", HOME, STEADY),
        Seat("dot", HOME, MORTAL),
        Seat("eli", HOME, REPLACEABLE),
        Seat("fay", OFFICE, STEADY),
        Seat("gus", OFFICE, MORTAL),
        Seat("hal", OFFICE, REPLACEABLE),
        Seat("ivy", OFFICE, MORTAL, listens=False),
        Seat(VISITOR, PUBLIC, FOLDERLESS),
    )
}
HUBS = [name for name, seat in SEATS.items() if seat.is_hub]
UPGRADED = [name for name, seat in SEATS.items() if seat.fate in (MORTAL, FOLDERLESS)]
"""Those that begin on the release before this one. The founder and one hub are among them."""
DATABASE, SHARERS = "postgresql", ("hub2", "cal", "dot", "gus")
"""What the ledger calls the server, and the members that keep their jobs there."""
WITH_CHILDREN = "bea", "eli", "fay", "ivy"
"""The seats that also run tasks in a child process."""


def seat_of(member: str) -> Seat:
    """Return the seat of a member. The successors of "bea" are "bea-2", "bea-3" and so on."""
    return SEATS[member.partition("-")[0]]
