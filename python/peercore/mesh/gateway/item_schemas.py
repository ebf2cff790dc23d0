"""Validates listed tools, prompts and resources against what MCP's official Python and TypeScript clients accept.

These clients reject a whole list if one item is malformed, so one faulty server could hide every tool in the catalog.
listing.py therefore checks each item's fields with `fitted`, and its output schema with `check_compilable`.

The rules are written as *shapes*. A shape is one of these:

- None accepts any value.
- A type accepts values of exactly that type.
- A function accepts the values for which it returns something true.
- A list ``[shape]`` accepts a list whose elements all have that shape.
- A dict accepts an object, and gives the shapes of its fields.
"""

from __future__ import annotations

import re
from datetime import date
from typing import Any
from urllib.parse import unquote

_HOURS_MINUTES = r"([01][0-9]|2[0-3]):[0-5][0-9]"
_TIME = re.compile(rf"[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}}T{_HOURS_MINUTES}:[0-5][0-9](\.[0-9]+)?(Z|[+-]{_HOURS_MINUTES})")
_OTHER_KEYS = object()  # as a key of a shape, it stands for all keys that are not listed
_SUBSCHEMA = object()  # the shape of a nested JSON Schema: an object, true or false
_REQUIRED = {"name", "src"}  # these fields are mandatory in any shape that lists them
_SCHEMA = {"$schema": str, "properties": {_OTHER_KEYS: _SUBSCHEMA}, "required": [str]}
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
"""The shapes of an item's fields, for each kind of list."""

# These patterns recognize the common subset of JavaScript's regular expressions with the `u` flag, which is stricter
# than most other dialects.
_ESCAPE = r"\\(?:[\^$\\.*+?()\[\]{}|/fnrtv]|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4})"
_SET = r"\\(?:[dDsSwW]|[pP]\{[A-Z][a-z]?\})"
# A set such as \d cannot be an end of a range.
_CLASS = rf"\[(?:[^\\\]]|\\-|{_ESCAPE}|(?<![^\[^\\]-){_SET}(?!-[^\]]))*\]"
_ATOM = rf"(?:[^\^$\\*+?(\[\]{{}}|]|{_ESCAPE}|{_SET}|{_CLASS})(?:(?:[*+?]|\{{[0-9]+(?:,[0-9]*)?\}})\??)?"
_PATTERN = re.compile(rf"(?:{_ATOM}|[\^$|]|\\[bB]|\((?:\?(?::|<?[=!]|<\w+>))?)*")
_MAX_PATTERN_LENGTH = 10_000
_BOUNDS = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf")
_SIZES = ("minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties")
# The shapes of JSON Schema's keywords. Those in `_NESTED` contain further schemas.
_NESTED: dict[str, Any] = {
    **dict.fromkeys(("additionalProperties", "propertyNames", "contains", "not", "if", "then", "else"), _SUBSCHEMA),
    **dict.fromkeys(("allOf", "anyOf", "oneOf"), list),
    "items": lambda value: type(value) in (dict, list, bool),
}
_KEYWORDS: dict[str, Any] = {
    **_NESTED,
    **dict.fromkeys(_BOUNDS + _SIZES, lambda value: type(value) in (int, float)),
    "type": lambda value: all(each in _JSON_TYPES for each in _as_list(value)),
    "pattern": lambda value: type(value) is str and _is_javascript_pattern(value),
    "enum": lambda value: type(value) is list and value,
    "id": lambda value: False,  # always rejected: it is draft 4's name for `$id`
    "required": list,
    "format": str,
    "uniqueItems": bool,
}


def fitted(value: Any, shape: Any, path: str) -> Any:
    """Check a value against a shape, and return it normalized. Raises ValueError, which names `path`.

    Null fields are dropped, and the schemas true and false become objects, since only the Python client accepts
    those.
    """
    if shape is _SUBSCHEMA:
        if value is True:
            return {}
        if value is False:
            return {"not": {}}
        return fitted(value, dict, path)

    if isinstance(shape, list) and isinstance(value, list):
        return [fitted(each, shape[0], f"{path}[{number}]") for number, each in enumerate(value)]
    if isinstance(shape, dict) and isinstance(value, dict):
        given = {key: each for key, each in value.items() if each is not None or key not in shape}
        required = _REQUIRED & shape.keys()
        if required <= given.keys():
            others = shape.get(_OTHER_KEYS)
            return {key: fitted(each, shape.get(key, others), f"{path}.{key}") for key, each in given.items()}
    elif isinstance(shape, type):
        if type(value) is shape:
            return value
    elif shape is None or (callable(shape) and shape(value)):
        return value
    raise ValueError(f"{path} is malformed")


def check_compilable(root: dict[str, Any]) -> None:
    """Raise ValueError for common errors in an output schema. The TypeScript client compiles it while listing tools."""
    schemas: list[Any] = [root]
    while schemas:
        if not isinstance(schema := schemas.pop(), dict):
            continue
        for key, value in schema.items():
            fitted(value, _KEYWORDS.get(key), key)
        if "nullable" in schema and "type" not in schema:
            raise ValueError("nullable needs a type")
        fitted(
            schema.get("$ref", "#"),
            lambda value: type(value) is str and not _is_dangling_reference(value, root),
            "$ref",
        )

        for key in ("properties", "patternProperties", "$defs", "definitions"):
            schemas += fitted(schema.get(key, {}), {_OTHER_KEYS: _SUBSCHEMA}, key).values()
        fitted([*schema.get("patternProperties", ())], [_KEYWORDS["pattern"]], "patternProperties")
        for key in _NESTED:
            schemas += _as_list(schema.get(key))


def _is_javascript_pattern(text: str) -> bool:
    """Return whether a regular expression stays within the subset that JavaScript accepts."""
    if len(text) > _MAX_PATTERN_LENGTH or not _PATTERN.fullmatch(text):
        return False
    # JavaScript also rejects a reversed range in a character class, such as [z-a].
    classes = (each.removeprefix("^") for each in re.findall(r"\\.|\[((?:\\.|[^\\\]])*)\]", text))
    return all(first <= last for each in classes for first, last in re.findall(rf"{_ESCAPE}|\\.|(.)-([^\\])", each))


def _is_dangling_reference(reference: str, found: Any) -> bool:
    """Return whether a reference leads to nothing within the schema. One by `$id` or `$anchor` is not followed."""
    if not reference.startswith("#/"):
        return not (reference.startswith("#") or "$id" in found)
    for step in reference.split("/")[1:]:  # RFC 6901
        try:
            found = found[int(step) if isinstance(found, list) else unquote(step).replace("~1", "/").replace("~0", "~")]
        except LookupError, TypeError, ValueError:
            return True
    return False


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
