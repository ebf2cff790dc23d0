"""Validates topic names and filters, and matches them (MQTT 3.1.1, sections 1.5.3 and 4.7).

A name consists of levels separated by ``/``. In a filter, ``+`` matches one level and a final ``#`` matches any number,
including none. Both local arguments and the topics of received messages are checked here.
"""

from __future__ import annotations

import re

MAX_NAME_BYTES = 65_535

# Control characters, surrogates and non-characters. The standard lets a server refuse them, and mosquitto does.
_PLANE_ENDS = "".join(chr(plane << 16 | low) for plane in range(17) for low in (0xFFFE, 0xFFFF))
_FORBIDDEN = re.compile(f"[\0-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef{_PLANE_ENDS}]")


def check_name(topic: str) -> None:
    """Raise TypeError or ValueError unless messages can be published to `topic`."""
    _check_text("topic", topic)
    if "+" in topic or "#" in topic:
        raise ValueError(f"the topic {topic[:200]!r} has a wildcard: + and # are only for filters")


def check_filter(filter: str) -> None:
    """Raise TypeError or ValueError unless `filter` can be subscribed to."""
    _check_text("filter", filter)
    if any(len(level) > 1 and ("+" in level or "#" in level) for level in filter.split("/")):
        raise ValueError(f"in the filter {filter[:200]!r}, + and # must each be a whole level, as in 'a/+/b/#'")
    if "#" in filter[:-1]:
        raise ValueError(f"in the filter {filter[:200]!r}, # must be the last level")


def matches(wanted: list[str], levels: list[str]) -> bool:
    """Whether the levels of a filter match those of a topic."""
    if wanted[0] in ("+", "#") and levels[0].startswith("$"):  # MQTT hides $ topics from leading wildcards
        return False
    if wanted[-1] == "#":
        wanted = wanted[:-1]
        levels = levels[: len(wanted)]
    return len(wanted) == len(levels) and all(want in ("+", level) for want, level in zip(wanted, levels, strict=True))


def _check_text(what: str, text: str) -> None:
    if not isinstance(text, str):
        raise TypeError(f"{what} must be a str, not {type(text).__name__}")
    if found := _FORBIDDEN.search(text):
        raise ValueError(f"the {what} {text[:200]!r} has the character {found[0]!r}, which is not text: remove it")
    if not 0 < (size := len(text.encode())) <= MAX_NAME_BYTES:
        raise ValueError(f"a {what} must have 1 to {MAX_NAME_BYTES} bytes, not {size}: {text[:200]!r}")
