"""The stage of an act: where it plays, how it speaks, and who is on it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

Figures = Mapping[str, object]
"""A participant's current figures: column -> text or number."""


@dataclass(frozen=True)
class Stage:
    """folder: for the act's files. say: takes a line for the audience. watched: whether the audience sees the cast all
    the time, and needs no lines about it. cast: name -> what tells the figures; called a few times a second, from the
    thread that draws them."""

    folder: Path
    say: Callable[[str], object]
    watched: bool = False
    cast: dict[str, Callable[[], Figures]] = field(default_factory=dict)
