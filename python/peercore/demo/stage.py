"""The context of an act: its folder, its output and its participants."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

Figures = Mapping[str, object]
"""A participant's current figures: column -> text or number."""


@dataclass(frozen=True)
class Stage:
    """What `acts` passes to an act.

    - `folder` is for the act's files, and `say` prints a line of narration.
    - `watched` says whether the live view is shown, which makes progress lines unnecessary.
    - `cast` maps each participant's name to a function that returns its figures. The live view's thread calls these a
      few times a second.
    - `compare` says whether to measure plain Python too.
    """

    folder: Path
    say: Callable[[str], object]
    watched: bool = False
    cast: dict[str, Callable[[], Figures]] = field(default_factory=dict)
    compare: bool = True
