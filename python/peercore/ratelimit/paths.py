"""Matches request paths to templates such as ``/users/{id}`` and ``/static/*``.

Limits and exclusions may be written as templates, and with or without the ASGI root path. `request_paths` returns each
spelling of a request's path, and `matching_template` finds the most specific template for one.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable, Mapping
from typing import Any

_PARAMETER = re.compile(r"(\{[^{}/]*\}|(?<=/)\*$)")
_REST = "(?s:.*)"
_CONVERTERS = {"path": _REST, "int": "[0-9]+"}


def request_paths(scope: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the request's whole path and, under a root path, the path below it and the path below the last mount.

    Some servers and Starlette versions include `root_path` in `path` and some do not; the result is the same.
    """
    path: str = scope["path"]
    root: str = scope.get("root_path", "")
    if not root:
        return (path,)
    below = path[len(root) :] if path == root or path.startswith(root + "/") else path
    whole = root + below
    return whole, whole.removeprefix(scope.get("app_root_path", root)), below


def is_template(path: str) -> bool:
    """Whether `path` has a parameter or ends in "/*"."""
    return "{" in path or path.endswith("/*")


@functools.lru_cache(maxsize=4096)
def shape(template: str) -> str:
    """Return `template` without the names of its parameters."""
    return _PARAMETER.sub("{}", template)


def matching_template(templates: Iterable[str], path: str) -> str | None:
    """Return the template that matches `path`, of several the one with the most literal text; None if none does."""
    for start, template in _ranked(tuple(templates)):
        if path.startswith(start) and _pattern(template).fullmatch(path):
            return template
    return None


@functools.lru_cache(maxsize=32)  # by content, because callers may change a table of limits directly
def _ranked(paths: tuple[str, ...]) -> list[tuple[str, str]]:
    """Return (literal prefix, template) for each template among `paths`, the most specific first."""
    templates = sorted(filter(is_template, paths), key=_specificity, reverse=True)
    return [(_PARAMETER.split(template)[0], template) for template in templates]


@functools.lru_cache(maxsize=4096)
def _specificity(template: str) -> tuple[int, bool]:
    """Return a sort key that prefers longer templates, and then those without a wildcard that spans segments."""
    return len(shape(template)), _REST not in _pattern(template).pattern


@functools.lru_cache(maxsize=4096)
def _pattern(template: str) -> re.Pattern[str]:
    """Compile a template. Splitting it puts literal text at even indexes, and parameters at odd ones."""
    parts = _PARAMETER.split(template)
    parts[::2] = map(re.escape, parts[::2])
    parts[1::2] = [
        _REST if parameter == "*" else _CONVERTERS.get(parameter[:-1].partition(":")[2], "[^/]+")
        for parameter in parts[1::2]
    ]
    return re.compile("".join(parts))
