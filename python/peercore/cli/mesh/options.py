"""The options that the mesh commands share, and helpers that create and run a member or its delegate."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from peercore.base.paths import user_path
from peercore.base.variables import unquoted
from peercore.base.waiting import end_task
from peercore.cli.commands import option
from peercore.cli.failures import reported
from peercore.cli.node import print_json, run_async
from peercore.cli.node_options import ADDRESSES, checked_by, network_key_in
from peercore.mesh.delegated import DelegatedMesh
from peercore.mesh.names import check_name

if TYPE_CHECKING:
    from peercore.mesh.mesh import Mesh


def positive(seconds: float | None) -> float | None:
    """Check a duration. Raises typer.BadParameter."""
    if seconds is not None and not seconds > 0:
        raise typer.BadParameter(f"expected more than 0 seconds, not {seconds}")
    return seconds


def not_negative(seconds: float | None) -> float | None:
    """Check a duration that may be 0. Raises typer.BadParameter."""
    if seconds is not None and not seconds >= 0:
        raise typer.BadParameter(f"expected 0 seconds or more, not {seconds}")
    return seconds


Home = Annotated[
    Path | None,
    option(
        "DIR",
        "The state directory, which holds this member's key and data. Default: the PEERCORE_HOME environment "
        "variable if set, otherwise peercore/mesh in $XDG_STATE_HOME or ~/.local/state.",
    ),
]
Join = Annotated[
    str | None,
    option(
        "TICKET",
        "Join a mesh with this ticket if the state directory is new. Default: the PEERCORE_TICKET environment "
        "variable.",
    ),
]
Name = Annotated[
    str | None,
    option(
        "TEXT",
        "This member's name. Applies only if the state directory is new and the ticket does not set a name. Default: "
        "the host name.",
        checked_by(check_name),
    ),
]
Listen = Annotated[
    list[str] | None,
    option(
        "ADDRESS",
        "An address to listen on, such as tcp://0.0.0.0:7400. Can be repeated. Default: all IPv4 and IPv6 "
        "interfaces, on a port that is saved in the state directory.",
        ADDRESSES,
    ),
]
Advertise = Annotated[
    list[str] | None,
    option(
        "ADDRESS",
        "An external address to advertise to other members, such as a port published by Docker. Can be repeated.",
        ADDRESSES,
    ),
]
Ephemeral = Annotated[
    bool,
    typer.Option(
        "--ephemeral",
        help="Run as an ephemeral member, without a state directory. Requires a ticket on every start. Other members "
        "drop it from their lists soon after it exits.",
    ),
]
Force = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Continue even if no other member is reachable. Members unknown to this one may have to rejoin.",
    ),
]


def open_mesh[Kind: (Mesh, DelegatedMesh)](
    kind: type[Kind],
    home: Path | None,
    join: str | None,
    network_key: Path | None,
    *,
    ephemeral: bool = False,
    **options: Any,
) -> Kind:
    """Return the folder's member or a delegate of it, not yet started."""
    # The variable is removed, so that child processes such as MCP servers do not inherit the secret.
    ticket = unquoted(os.environ.pop("PEERCORE_TICKET", "")) or None
    ticket = ticket if join is None else join
    if ephemeral and home is not None:
        raise typer.BadParameter("an ephemeral member has no state directory, so omit --home", param_hint="--ephemeral")
    if ephemeral and (ticket is not None) == bool(options.get("create")):
        either = "either --create or " if "create" in options else ""
        raise typer.BadParameter(
            f"an ephemeral member requires {either}a ticket in --join or PEERCORE_TICKET", param_hint="--ephemeral"
        )
    with reported("", ValueError):
        key = network_key_in(network_key)
        folder: Any = None if ephemeral else home or default_home()
        return kind(folder, join=ticket, network_key=key, **options)


def default_home() -> str:
    """Return the folder of a command without --home."""
    if home := unquoted(os.environ.get("PEERCORE_HOME", "")):
        return user_path("PEERCORE_HOME", home)
    state = os.environ.get("XDG_STATE_HOME", "")  # its specification says to ignore a relative path
    path = os.path.join(state if os.path.isabs(state) else "~/.local/state", "peercore", "mesh")
    return user_path("the default of --home", path)


def run_delegate(mesh: DelegatedMesh, act: Callable[[DelegatedMesh], Awaitable[None]]) -> None:
    """Start a delegate, await `act`, and shut down gracefully, also on SIGTERM."""

    async def visit() -> None:
        async with mesh:
            await act(mesh)

    async def run() -> None:
        terminated = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)
        if not await run_until(terminated, visit()):
            raise typer.Exit(128 + signal.SIGTERM)

    run_async(run())


async def run_until(end: asyncio.Event, work: Coroutine[Any, Any, None]) -> bool:
    """Run `work`, and cancel it if `end` is set first. Return whether it finished."""
    working = asyncio.create_task(work)
    ended = asyncio.create_task(end.wait())
    try:
        await asyncio.wait([working, ended], return_when=asyncio.FIRST_COMPLETED)
    finally:
        ended.cancel()
        await end_task(working)
    if not working.cancelled():
        working.result()
    return not working.cancelled()


async def stay_up(mesh: Mesh, **more: object) -> None:
    """Run the member until this is cancelled, or the member is removed. `more` goes into the line that it prints."""
    changed = asyncio.Event()
    mesh.members.watch(lambda _: changed.set())
    async with mesh:
        for name in mesh.list_agents():
            await mesh.find_agents(name)  # which waits for the server's tools
        if not mesh.is_removed:
            ticket = {"ticket": await mesh.invite()} if mesh.has_founded else {}
            print_json({"name": mesh.name, "addresses": mesh.addresses, **ticket, **more})
        while not mesh.is_removed:
            await changed.wait()
            changed.clear()
    raise typer.Exit(1)  # the mesh has logged the removal


def table_of(rows: Sequence[Sequence[str]]) -> str:
    """Return lines whose columns are aligned."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows)
