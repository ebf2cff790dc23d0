"""Optional libraries, which are imported where they are used."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def needs_extra(extra: str, feature: str) -> Iterator[None]:
    """Wrap the imports of `feature`: a ModuleNotFoundError then names the extra to install."""
    try:
        yield
    except ModuleNotFoundError as error:
        message = f"{feature} needs the module {error.name}: pip install 'peercore[{extra}]'"
        raise ModuleNotFoundError(message, name=error.name) from None
