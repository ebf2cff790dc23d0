"""Writes a page for each module or class that docs/reference/api.md lists. Sphinx's autodoc fills in the docstrings."""

import builtins
import enum
import inspect
import logging
import pkgutil
import re
from collections.abc import Iterator
from functools import cache
from typing import Any

from docutils import nodes
from pages import DOCS, Sources, rows
from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.util.nodes import make_refnode

from peercore.node import Protocol

ENTRY = DOCS / "reference/api.md"
# Users get these from a method and never construct them, so the reference leaves out their constructors.
_HANDED_OUT = re.compile(
    r"\.(spaces\.\w+|(Inbound)?Circuit|Gateway|groups\.Group|Job|Member|Receipt|Subscription|Tasks|Timer)$"
)


def write_api(sources: Sources) -> None:
    """Add the pages, and report each public name that has no docstring."""
    listed = {title: pkgutil.resolve_name(title) for title, _ in rows(ENTRY.read_text("utf-8"))}
    contents = {title: dict(_public_names(title, each)) for title, each in listed.items()}
    # A class that several modules offer is described once: an exception in peercore.errors, else at its first place.
    homes: dict[Any, str] = {}
    for title in ("peercore.errors", *listed):
        for name, value in contents[title].items():
            if callable(value):
                homes.setdefault(value, name)
    for title, names in contents.items():
        parts = [f"{title}\n{'=' * len(title)}"]
        described = {name: value for name, value in names.items() if callable(value) and homes[value] == name}
        if inspect.ismodule(listed[title]):
            parts.append(f".. automodule:: {title}")
            described[title] = listed[title]
        if links := [
            _link(name, homes[each]) for name, each in names.items() if callable(each) and name not in described
        ]:
            parts.append(f"This module also offers {', '.join(links)}.")
        for name, value in names.items():
            if not callable(value):
                parts.append(f".. autodata:: {name}")
            elif name in described and inspect.isclass(value):
                members = _members(value, homes)
                parts.append(_class(name, value, members, homes))
                described |= {f"{name}.{key}": each for key, each in members.items()}
            elif name in described:
                parts.append(f".. autofunction:: {name}")
        sources.problems += [f"{name} has no docstring" for name, each in described.items() if _lacks_docstring(each)]
        sources.add_generated(ENTRY, title, f"{title}.rst", "\n\n".join(parts) + "\n")


def _link(name: str, home: str) -> str:
    return f":obj:`{name.rpartition('.')[2]} <{home}>`"


def _public_names(title: str, listed: Any) -> Iterator[tuple[str, Any]]:
    if not inspect.ismodule(listed):
        yield title, listed
        return
    own = [name for name, value in vars(listed).items() if getattr(value, "__module__", None) == title]
    for name in getattr(listed, "__all__", own):
        if not name.startswith("_") and not isinstance(value := getattr(listed, name), logging.Logger):
            yield f"{title}.{name}", value


def _members(cls: type, homes: dict[Any, str]) -> dict[str, Any]:
    """Return a class's methods, properties and enum values, without those of a base that has its own description."""
    described = {base for each in cls.__mro__[1:] if each in homes for base in each.__mro__}
    own = [each for each in cls.__mro__ if each.__module__.startswith("peercore") and each not in described]
    names = sorted({name for each in own for name in vars(each) if not name.startswith("_")})
    if issubclass(cls, enum.Enum):
        names = list(dict.fromkeys([*cls.__members__, *names]))
    # The class's signature shows a dataclass's fields, and its docstring may have a section for attributes.
    attributes = re.findall(r"^\w.*", (inspect.getdoc(cls) or "").partition("\nAttributes\n")[2], re.M)
    shown = {*getattr(cls, "__dataclass_fields__", ()), *", ".join(attributes).split(", ")}
    if Protocol in cls.__mro__[1:]:  # its hooks are for the node to call
        shown |= set(dir(Protocol)) - {"start", "stop"}
    members = {name: getattr(cls, name, None) for name in names if name not in shown}
    return {
        name: value
        for name, value in members.items()
        if (_is_method_or_property(value) or isinstance(value, cls)) and ":meta private:" not in (value.__doc__ or "")
    }


def _is_method_or_property(value: object) -> bool:
    return (
        isinstance(value, property)
        or inspect.isgetsetdescriptor(value)
        or (inspect.ismemberdescriptor(value) and bool(value.__doc__))  # a native field, and not a Python slot
        or (callable(value) and not inspect.isclass(value))
    )


def _lacks_docstring(value: Any) -> bool:
    text = (value.__doc__ if inspect.isclass(value) else inspect.getdoc(value)) or ""
    # Dataclasses, named tuples and pybind11 make up a docstring that is only the signature.
    return not isinstance(value, enum.Enum) and not re.sub(r"\A\w+\(.*\).*", "", text).strip()


def _class(name: str, cls: type, members: dict[str, Any], homes: dict[Any, str]) -> str:
    lines = [f".. auto{'exception' if issubclass(cls, BaseException) else 'class'}:: {name}"]
    if _HANDED_OUT.search(name):
        lines[0] += "()"
    if members:
        lines += [f":members: {', '.join(members)}", ":undoc-members:"]
    if issubclass(cls, BaseException) or any(base in homes for base in cls.__bases__):
        lines.append(":show-inheritance:")
    return "\n   ".join(lines)


def _link_pages(app: Sphinx, what: str, name: str, value: object, options: object, lines: list[str]) -> None:
    """Make a link of each page of the manual that a docstring names."""
    lines[:] = [re.sub(r"`?\bdocs/([\w/-]+)\.md`?", r":doc:`/\1`", line) for line in lines]


def _tidy(app: Sphinx, doctree: nodes.document) -> None:
    """Stop Sphinx from guessing what a type means, which would link `int` to `NodeID.int`, and set proper dashes."""
    for node in list(doctree.findall(pending_xref)):
        if node.get("refdomain") == "py" and node["reftype"] == "class" and hasattr(builtins, node["reftarget"]):
            node.replace_self(nodes.inline("", node["reftarget"]))
        node.attributes.pop("refspecific", None)
    for text in list(doctree.findall(nodes.Text)):
        if text.startswith((" -- ", ") -- ")):  # between a parameter and its description
            text.parent.replace(text, nodes.Text(text.replace("--", "–", 1)))


def _link_class(app: Sphinx, env: BuildEnvironment, node: pending_xref, text: nodes.TextElement) -> nodes.Node | None:
    """Link a short name, such as `Node` or `Mesh.send`, to the only public object that it can mean."""
    if node.get("refdomain") != "py" or not re.match(r"[A-Z]", target := node["reftarget"]):
        return None
    if len(found := _objects_named(env, target)) != 1:
        return None
    return make_refnode(app.builder, node["refdoc"], found[0].docname, found[0].node_id, text)


@cache
def _objects_named(env: BuildEnvironment, short_name: str) -> list[Any]:
    objects = env.domains.python_domain.objects
    return [each for name, each in objects.items() if name.endswith(f".{short_name}") and not each.aliased]


def setup(app: Sphinx) -> dict[str, bool]:
    """Register this module's hooks. Sphinx calls it, since conf.py names the module as an extension."""
    app.connect("autodoc-process-docstring", _link_pages)
    app.connect("doctree-read", _tidy)
    app.connect("missing-reference", _link_class)
    return {"parallel_read_safe": True}
