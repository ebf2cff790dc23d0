"""What some runs have left untried: unused methods and options, rules without a case, and faults that never came."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from tests.sim.mesh import surface
from tests.sim.mesh.trouble import Trouble

PROMISES = Path(__file__).parent / "judge/promises.md"


def rules() -> list[str]:
    """Return the names in the table of promises."""
    first_cells = re.findall(r"(?m)^\| (`[a-z-]+`.*?) \|", PROMISES.read_text())
    return re.findall(r"[a-z-]+", " ".join(first_cells))


def gaps(judged: Counter[str], used: Counter[str], struck: Counter[str]) -> list[str]:
    """Compare the runs' counts with the table of promises, the public surface, and the kinds of faults."""
    listed, names = rules(), surface.names()
    wanted = [name for name in names if surface.LEFT_OUT.keys().isdisjoint((name, name.partition("(")[0]))]
    return [
        *(f"The rule {rule} has had no case." for rule in listed if not judged[rule]),
        *(f"The rule {rule} is missing in {PROMISES.name}." for rule in judged if rule not in listed),
        *(f"No program has used {name}." for name in wanted if not used[name]),
        *(f"{name} need not be in LEFT_OUT." for name in surface.LEFT_OUT if used[name] or name not in names),
        *(f"No fault of the kind {kind} has come." for kind in Trouble.KINDS if not struck[kind]),
    ]
