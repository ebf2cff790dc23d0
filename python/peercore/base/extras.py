"""Turns the failed import of an optional library into an error that says which pip extra to install."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
lazy from importlib import metadata


@contextmanager
def needs_extra(extra: str, feature: str) -> Iterator[None]:
    """Wrap the imports of `feature`: a ModuleNotFoundError then names the extra to install."""
    try:
        yield
    except ImportError as error:
        if (error.name or "").startswith(("mcp", "httpx2")) and (version := _outdated_mcp()):
            cause = f"the installed mcp {version} is too old, as 2.4 or later is needed"
            raise type(error)(f"{feature}: {cause}: pip install -U 'peercore[{extra}]'", name=error.name) from None
        if not isinstance(error, ModuleNotFoundError):
            raise
        message = f"{feature} needs the module {error.name}: pip install 'peercore[{extra}]'"
        raise ModuleNotFoundError(message, name=error.name) from None


def _outdated_mcp() -> str | None:
    """Return the version of the installed MCP SDK if it is too old, or else None.

    Many frameworks install an older SDK, whose missing modules would look like a missing extra.
    """
    with suppress(metadata.PackageNotFoundError, ValueError):
        version = metadata.version("mcp")
        if [int(number) for number in version.split(".")[:2]] < [2, 4]:
            return version
    return None
