"""The public methods and options of the mesh, and which of them a simulated program really uses."""

from __future__ import annotations

import inspect
import sys
from collections import Counter
from collections.abc import Iterator
from functools import wraps
from typing import Any

from peercore import Mesh, groups, spaces, tasks, topics
from peercore.agents.items import Items
from peercore.mesh.groups import MeshGroups
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.topics import MeshTopics

_CLASSES = {"Mesh": Mesh, "Items": Items} | {
    name: each
    for module in (groups, spaces, tasks, topics)
    for name in module.__all__
    if inspect.isclass(each := getattr(module, name)) and not issubclass(each, BaseException)
}
_IN_A_MESH = {"Groups": MeshGroups, "Topics": MeshTopics}

_NODE_OPTIONS = "Mesh(**options)"
_REASONS = {
    "They belong to the node and its tests, and the judge's times rest on their defaults.": (_NODE_OPTIONS,),
    "The SDKs of MCP and A2A need threads, and their own clocks and randomness.": (
        *("Mesh.mcp_transport", "Mesh.a2a_card", "Mesh.a2a_factory", "Mesh.register_agent(roots=)"),
    ),
    "It needs real HTTP.": ("Mesh.asgi_app", "Mesh(wake=)", "Mesh(push_origins=)"),
    "No seed would repeat the timing of a child process.": (
        *("Mesh.load_config", "Tasks.serve(processes=)", "Tasks.serve(max_tasks_per_child=)"),
    ),
    "Only the mesh and its node call it.": (
        *("Groups.attach", "Groups.detach", "Groups.find_addresses", "Groups.on_link", "Groups.on_start"),
        *("Groups.on_stop", "Topics.on_link", "Topics.on_start", "Topics.on_stop"),
        *("Tasks.start", "Tasks.begin_stop", "Tasks.stop", "Tasks.overview"),
    ),
}
LEFT_OUT = {name: reason for reason, names in _REASONS.items() for name in names}
"""What no seed uses, with the reason. A method stands for its options too."""


def _methods() -> Iterator[tuple[str, type, str, Any]]:
    for title, cls in _CLASSES.items():
        for name in dir(cls):
            method = inspect.getattr_static(_IN_A_MESH.get(title, cls), name)
            is_public = not name.startswith("_") or (cls, name) == (Mesh, "__init__")
            # What `Protocol` adds is for the authors of protocols.
            is_own = cls is Mesh or name in vars(cls)
            if is_public and is_own and inspect.isfunction(method):
                yield f"{title}.{name}".removesuffix(".__init__"), _IN_A_MESH.get(title, cls), name, method
    for name in ("progress", "emit"):  # the other methods that `Task` inherits are for subclasses to define
        yield f"Task.{name}", tasks.Task, name, getattr(BaseTask, name)


def _defaults(method: Any) -> dict[str, Any]:
    parameters = inspect.signature(method).parameters
    return {name: each.default for name, each in parameters.items() if each.default is not each.empty}


def names() -> list[str]:
    """Return the whole surface, as in ``Mesh.call`` and ``Mesh.call(timeout=)``."""
    return [_NODE_OPTIONS] + [
        name
        for title, *_, method in _methods()
        for name in (title, *(f"{title}({each}=)" for each in _defaults(method)))
    ]


def watch() -> Counter[str]:
    """Count the simulator's calls from now on. An option counts only with another value than its default."""

    def counted(title: str, method: Any) -> Any:
        order, defaults = list(inspect.signature(method).parameters), _defaults(method)

        @wraps(method)
        def count(*arguments: Any, **options: Any) -> Any:
            if sys._getframe(1).f_globals["__name__"].startswith(__package__):
                used[title] += 1
                for name, value in (*zip(order, arguments, strict=False), *options.items()):
                    if name in defaults and value != defaults[name]:
                        used[f"{title}({name}=)"] += 1
            return method(*arguments, **options)

        return count

    used: Counter[str] = Counter()
    for title, cls, name, method in list(_methods()):
        setattr(cls, name, counted(title, method))
    return used
