"""The context of an act: its folder, its output and its participants."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

Figures = Mapping[str, object]
"""A participant's current figures: column -> text or number."""


@dataclass(frozen=True)
class Stage:
    """folder: for the act's files. say: prints a line. watched: whether the live view is shown, which makes progress
    lines unnecessary. cast: name -> a function that returns the participant's figures; called a few times a second from
    the live view's thread. compare: whether plain Python is to be measured too."""

    folder: Path
    say: Callable[[str], object]
    watched: bool = False
    cast: dict[str, Callable[[], Figures]] = field(default_factory=dict)
    compare: bool = True
