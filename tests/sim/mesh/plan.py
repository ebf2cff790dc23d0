"""What a seed decides before a run begins: who takes part, what they do, and which faults come."""

from __future__ import annotations

import random
from collections.abc import Collection
from dataclasses import dataclass

from tests.sim.mesh.program.subjects import SUBJECTS
from tests.sim.mesh.seats import FLEET, FOUNDER, Seat, draw_seats
from tests.sim.mesh.trouble import Trouble

WORK = {name: kind for subject in SUBJECTS.values() for name, kind in subject.kinds_of_work().items()}
FAULTS = [*Trouble.KINDS, *(name for subject in SUBJECTS.values() for name in subject.kinds_of_faults())]

MANY_REPLICAS_SEED = 2000
"""The one seed whose plan is not drawn. Twelve members hold one space, so they form a tree at its real threshold."""

FIXED_SEEDS = (
    *(1039, 1044, 1052, 1015, 1018, 1072, 1050, 1040, 1057, 1078, 1013, 1032, 1024),
    *(1014, 1025, 1082, 1088, 1070, 1058, 1017, 1061, 1045, 1064, 1004, 1076, 1021),
    *(1041, 1033, 1087, 1331413725, MANY_REPLICAS_SEED),
)
"""Those of `make sim`. They were picked from a search to give each rule several cases at little cost."""


@dataclass(frozen=True)
class Plan:
    """work, faults: the weight of each kind. pace: pieces of work a second, of all members together.

    fault_every_s: the mean time between two faults. absences: how often a sender is kept away afterwards.
    look_every_s: how often the judge reads each member's list of the others.
    has_many_replicas: all members open one space, and the ephemeral ones write to it and shut down together.
    """

    seed: int
    seats: tuple[Seat, ...]
    work: dict[str, float]
    faults: dict[str, float]
    pace: float
    fault_every_s: float
    absences: int
    look_every_s: float = 1.5
    has_many_replicas: bool = False

    @classmethod
    def draw(cls, seed: int, only: Collection[str] = (), without: Collection[str] = ()) -> Plan:
        """Leave many kinds out, since one kind of work or fault often hides what another would show.

        only: subjects and faults that take the place of the drawn ones. without: kinds of work or faults.
        """
        if seed == MANY_REPLICAS_SEED:
            return cls._with_many_replicas()

        def weight(kind: str, chance: float) -> float:
            own = random.Random(f"{seed} {kind}")  # so that a new kind changes only the seeds that draw it
            return round(3 ** own.uniform(-1, 1), 2) if own.random() < chance and kind not in without else 0

        dice = random.Random(f"{seed} plan")
        drawn = {dice.choice([*SUBJECTS]), *(name for name in SUBJECTS if weight(name, 0.35))}
        subjects = SUBJECTS.keys() & only or drawn
        work = {name: kind.weight * weight(name, kind.chance) for name, kind in WORK.items()}
        work = {name: each for name, each in work.items() if each and name.partition(".")[0] in subjects}
        chance = dice.choice((0, 0.2, 0.2, 0.4, 0.4, 0.4, 0.7))
        possible = [name for name in FAULTS if "." not in name or name.partition(".")[0] in {*subjects, "members"}]
        faults = {name: each for name in possible if (each := weight(name, chance))}
        faults = {name: 1.0 for name in possible if name in only} or faults
        pace, every_s = round(2 * 2.5 ** dice.random(), 1), round(4 * 4 ** dice.random())
        absences = 0 if "absence" in without or not faults else 2
        return cls(seed, draw_seats(random.Random(f"{seed} seats")), work, faults, pace, every_s, absences)

    @classmethod
    def _with_many_replicas(cls) -> Plan:
        workers = [Seat(f"w{number}", has_folder=False, ticket=FLEET) for number in range(11)]
        return cls(
            seed=MANY_REPLICAS_SEED,
            seats=(Seat(FOUNDER, is_hub=True, is_admin=True), *workers),
            work=dict.fromkeys(("spaces.write", "spaces.append"), 1.0),
            faults={},
            pace=0.2,
            fault_every_s=0,
            absences=0,
            look_every_s=10.0,
            has_many_replicas=True,
        )

    def __str__(self) -> str:
        return (
            f"{', '.join(map(str, self.seats))}\n"
            f"Work, {self.pace:g} a second: {' '.join(self.work)}\n"
            f"Faults, every {self.fault_every_s:g} s: {' '.join(self.faults) or 'none'}"
        )
