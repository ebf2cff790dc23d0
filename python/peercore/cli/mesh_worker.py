"""``python -m peercore mesh worker``: a member that serves the task classes of a module."""

from __future__ import annotations

import importlib
import json
import sys
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, cast

import typer

from peercore.cli.mesh_options import Home, Join, Name, Text, Texts, argument, open_mesh, option, run_until, stay_up
from peercore.cli.node import run_async, termination
from peercore.cli.node_options import ADDRESSES, NetworkKey, Stun, Turn, stun_and_turn
from peercore.mesh.mesh import Mesh
from peercore.tasks import Task


def worker(
    module: Annotated[str, argument("MODULE", "A module's name, or the path of a .py file.")],
    concurrency: Annotated[int, typer.Option(min=1, metavar="N", help="Tasks of each class at a time.")] = 1,
    grace: Annotated[float, typer.Option(min=0, metavar="SECONDS", help="For running tasks, at the stop.")] = 30,
    label: Annotated[Texts, option("KEY=VALUE", "Such as gpu=2, for a task's needs= and where=.")] = None,
    allow: Annotated[Texts, option("NAME", "A member that may submit. Default: all.")] = None,
    listen: Annotated[Texts, option("ADDRESS", "Default: all interfaces, at a remembered port.", ADDRESSES)] = None,
    advertise: Annotated[Texts, option("ADDRESS", "An outside address, as behind Docker.", ADDRESSES)] = None,
    stun: Stun = None,
    turn: Turn = None,
    region: Annotated[Text, option("TEXT", "For a submitter's where=.")] = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Run this member, and serve a module's task classes, until Ctrl-C or SIGTERM.

    Once it is ready, it prints a line of JSON. --label, --allow, --listen and --advertise may be given several times.
    """
    labels, kinds = dict(map(_label_in, label or [])), _task_classes(module)
    options: dict[str, Any] = {"name": name, "labels": labels, "advertise": advertise or None, "region": region}
    options |= stun_and_turn(stun, turn, None)
    mesh = open_mesh(Mesh, home, join, network_key, **options | ({"listen": listen} if listen else {}))

    async def run() -> None:
        for kind in kinds:
            mesh.tasks.serve(kind, concurrency=concurrency, grace=grace, allow=allow or None)
        await run_until(termination(), stay_up(mesh, tasks=[kind.__name__ for kind in kinds]))

    run_async(run())


def _label_in(text: str) -> tuple[str, Any]:
    key, _, value = text.partition("=")
    if not key or not value:
        raise typer.BadParameter(f"expected KEY=VALUE, such as gpu=2, not {text!r}", param_hint="--label")
    with suppress(ValueError):
        return key, json.loads(value)
    return key, value


def _task_classes(given: str) -> list[type[Task]]:
    """Return the classes that a module or its submodules define, and those in its `__all__`.

    A class that it only imports may be one that it submits, for other workers to run.
    """
    path = Path(given).absolute()
    folder, name = (path.parent, path.stem) if given.endswith(".py") else (Path.cwd(), given)
    missing = typer.BadParameter(f"there is no module {given!r}", param_hint="MODULE")
    if not all(name.split(".")) or (given.endswith(".py") and not path.is_file()):
        raise missing
    sys.path.insert(0, str(folder))
    try:
        module = importlib.import_module(name)
    except ModuleNotFoundError as error:
        if f"{name}.".startswith(f"{error.name}."):
            raise missing from None
        raise
    kinds = [
        each
        for key, each in vars(module).items()
        if isinstance(each, type) and Task in each.__mro__ and cast(type[Task], each).process is not Task.process
        if key in getattr(module, "__all__", ()) or f"{each.__module__}.".startswith(f"{name}.")
    ]
    if not kinds:
        raise typer.BadParameter(f"{given} defines no subclass of Task, and has none in __all__", param_hint="MODULE")
    return list(dict.fromkeys(kinds))
