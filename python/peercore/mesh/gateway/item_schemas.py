"""What MCP's official clients for Python and TypeScript both accept in a list. For one odd item they reject all.

A shape is a type, a function that checks a value, a list with the shape of all elements, or a dict of members' shapes.
"""

from __future__ import annotations

import re
from datetime import date
from typing import Any
from urllib.parse import unquote

_CLOCK = r"([01][0-9]|2[0-3]):[0-5][0-9]"
_TIME = re.compile(rf"[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}}T{_CLOCK}:[0-5][0-9](\.[0-9]+)?(Z|[+-]{_CLOCK})")
_OTHERS = object()
_SUBSCHEMA = object()
_REQUIRED = {"name", "src"}
_SCHEMA = {"$schema": str, "properties": {_OTHERS: _SUBSCHEMA}, "required": [str]}
_JSON_TYPES = ("null", "boolean", "object", "array", "number", "string", "integer")
_HINTS = dict.fromkeys(("readOnlyHint", "destructiveHint", "idempotentHint", "openWorldHint"), bool)
_COMMON = {"icons": [{"src": str, "mimeType": str, "sizes": [str], "theme": lambda value: value in ("light", "dark")}]}
_ANNOTATIONS = {
    "audience": [lambda value: value in ("user", "assistant")],
    "priority": lambda value: type(value) in (int, float) and 0 <= value <= 1,
    "lastModified": lambda value: type(value) is str and _TIME.fullmatch(value) and date.fromisoformat(value[:10]),
}
SHAPES: dict[str, dict[str, Any]] = {
    "tools": {
        "inputSchema": _SCHEMA,
        "outputSchema": _SCHEMA,
        "annotations": {"title": str, **_HINTS},
        "execution": {"taskSupport": lambda value: value in ("forbidden", "optional", "required")},
        **_COMMON,
    },
    "prompts": {"arguments": [{"name": str, "title": str, "description": str, "required": bool}], **_COMMON},
    "resources": {"annotations": _ANNOTATIONS, "size": int, **_COMMON},
    "resourceTemplates": {"annotations": _ANNOTATIONS, **_COMMON},
}
"""Of the members of each list's items."""

# The usual part of JavaScript's regular expressions with the flag `u`, which is stricter than most other dialects.
_ESCAPE = r"\\(?:[\^$\\.*+?()\[\]{}|/fnrtv]|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4})"
_SET = r"\\(?:[dDsSwW]|[pP]\{[A-Z][a-z]?\})"
_CLASS = rf"\[(?:[^\\\]]|\\-|{_ESCAPE}|(?<![^\[^\\]-){_SET}(?!-[^\]]))*\]"  # a set is no end of a range
_ATOM = rf"(?:[^\^$\\*+?(\[\]{{}}|]|{_ESCAPE}|{_SET}|{_CLASS})(?:(?:[*+?]|\{{[0-9]+(?:,[0-9]*)?\}})\??)?"
_PATTERN = re.compile(rf"(?:{_ATOM}|[\^$|]|\\[bB]|\((?:\?(?::|<?[=!]|<\w+>))?)*")
_MAX_PATTERN_LENGTH = 10_000
_BOUNDS = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf")
_SIZES = ("minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties")
_NESTED: dict[str, Any] = {
    **dict.fromkeys(("additionalProperties", "propertyNames", "contains", "not", "if", "then", "else"), _SUBSCHEMA),
    **dict.fromkeys(("allOf", "anyOf", "oneOf"), list),
    "items": lambda value: type(value) in (dict, list, bool),
}
_KEYWORDS: dict[str, Any] = {
    **_NESTED,
    **dict.fromkeys(_BOUNDS + _SIZES, lambda value: type(value) in (int, float)),
    "type": lambda value: all(each in _JSON_TYPES for each in _as_list(value)),
    "pattern": lambda value: type(value) is str and _is_pattern(value),
    "enum": lambda value: type(value) is list and value,
    "id": lambda value: False,  # draft 4's name for `$id`
    "required": list,
    "format": str,
    "uniqueItems": bool,
}


def fitted(value: Any, shape: Any, path: str) -> Any:
    """Return a value in the form that both clients accept. Raises ValueError if it has none.

    Only the client for Python takes null for an absent member, and true or false for a schema.
    """
    if shape is _SUBSCHEMA:
        return {} if value is True else {"not": {}} if value is False else fitted(value, dict, path)
    if isinstance(shape, list) and isinstance(value, list):
        return [fitted(each, shape[0], f"{path}[{number}]") for number, each in enumerate(value)]
    if isinstance(shape, dict) and isinstance(value, dict):
        given = {key: each for key, each in value.items() if each is not None or key not in shape}
        if _REQUIRED & shape.keys() <= given.keys():
            others = shape.get(_OTHERS)
            return {key: fitted(each, shape.get(key, others), f"{path}.{key}") for key, each in given.items()}
    elif shape is None or (type(value) is shape if isinstance(shape, type) else callable(shape) and shape(value)):
        return value
    raise ValueError(f"{path} is malformed")


def check_compilable(root: dict[str, Any]) -> None:
    """Raise ValueError for the usual faults of an output schema, which the TypeScript client compiles as it lists."""
    schemas: list[Any] = [root]
    while schemas:
        if not isinstance(schema := schemas.pop(), dict):
            continue
        for key, value in schema.items():
            fitted(value, _KEYWORDS.get(key), key)
        if "nullable" in schema and "type" not in schema:
            raise ValueError("nullable needs a type")
        fitted(schema.get("$ref", "#"), lambda value: type(value) is str and not _dangles(value, root), "$ref")
        for key in ("properties", "patternProperties", "$defs", "definitions"):
            schemas += fitted(schema.get(key, {}), {_OTHERS: _SUBSCHEMA}, key).values()
        fitted([*schema.get("patternProperties", ())], [_KEYWORDS["pattern"]], "patternProperties")
        for key in _NESTED:
            schemas += _as_list(schema.get(key))


def _is_pattern(text: str) -> bool:
    if len(text) > _MAX_PATTERN_LENGTH or not _PATTERN.fullmatch(text):
        return False
    classes = (each.removeprefix("^") for each in re.findall(r"\\.|\[((?:\\.|[^\\\]])*)\]", text))
    return all(first <= last for each in classes for first, last in re.findall(rf"{_ESCAPE}|\\.|(.)-([^\\])", each))


def _dangles(reference: str, found: Any) -> bool:
    """Return whether a reference leads to nothing within the schema. One by `$id` or `$anchor` is not followed."""
    if not reference.startswith("#/"):
        return not (reference.startswith("#") or "$id" in found)
    for step in reference.split("/")[1:]:  # RFC 6901
        try:
            found = found[int(step) if isinstance(found, list) else unquote(step).replace("~1", "/").replace("~0", "~")]
        except (LookupError, TypeError, ValueError):
            return True
    return False


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
