"""The team of a run: which members it has, and how each one is set up."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

FOUNDER = "ann"
NAMED, UNNAMED, FLEET = "named", "unnamed", "fleet"
_NAMES = "bea", "cal", "dot", "eli", "fay", "gus", "hal", "ivy"


@dataclass(frozen=True)
class Seat:
    """A place in the team. When its member is removed, a successor on a new host may take it.

    ticket: the kind with which it joins. advertises: it listens at an address that nobody can dial, as in a container.
    """

    name: str
    is_hub: bool = False
    is_admin: bool = False
    has_folder: bool = True
    listens: bool = True
    region: str | None = None
    gpus: int = 0
    grace: float | None = None
    ticket: str = NAMED
    advertises: bool = False

    def __str__(self) -> str:
        traits = {"hub": self.is_hub, "admin": self.is_admin, "no folder": not self.has_folder}
        traits |= {"only dials": not self.listens, f"grace {self.grace}": self.grace is not None}
        traits |= {f"{self.ticket} ticket": self.ticket != NAMED, "advertises": self.advertises}
        return f"{self.name} ({', '.join(filter(traits.get, traits))})".removesuffix(" ()")


def draw_seats(dice: random.Random) -> tuple[Seat, ...]:
    """Return a team with the founder first. Only one may not listen, since simulated hubs cannot relay."""
    seats: list[Seat] = []
    hub_share = dice.choice((0, 0.3, 0.5))
    for name in (FOUNDER, *_NAMES[: 2 + int(7 * dice.random() ** 3)]):
        is_hub = dice.random() < hub_share
        is_admin = name == FOUNDER or dice.random() < 0.25
        is_plain = not (is_hub or is_admin)
        has_folder = not is_plain or len(seats) < 2 or dice.random() < 0.45
        listens = not (is_plain and all(each.listens for each in seats) and dice.random() < 0.2)
        options = dice.choice((None, "eu", "eu")), dice.choice((0, 1, 2)), dice.choice((None, None, 1.0, 8.0))
        seats.append(Seat(name, is_hub, is_admin, has_folder, listens, *options))
    return tuple(_with_way_in(seat, dice) for seat in seats)


def _with_way_in(seat: Seat, dice: random.Random) -> Seat:
    tickets = [NAMED, NAMED]
    if seat.has_folder and seat.name != FOUNDER:
        tickets.append(UNNAMED)
    if not seat.is_admin:
        tickets.append(FLEET)
    return replace(seat, ticket=dice.choice(tickets), advertises=seat.listens and dice.random() < 0.15)
