"""``python -m peercore mesh dead-letters``. It works on the store alone, so the member need not be running."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from peercore.base.logs import printable
from peercore.cli.commands import Texts, argument
from peercore.cli.mesh.options import Home, default_home, table_of
from peercore.cli.node import print_json, run_async
from peercore.mesh.folder import Folder

if TYPE_CHECKING:
    from peercore.mesh.mail.dead_letters import DeadLetterStore

_MAX_TYPE_WIDTH = 60


def dead_letters(
    action: Annotated[
        str,
        argument(
            "The action. `replay` redelivers messages to their handlers, and `discard` deletes them. Default: list.",
            metavar="[list|replay|discard]",
        ),
    ] = "list",
    ids: Annotated[Texts, argument("The message ids. `replay` defaults to all messages.", metavar="[ID]...")] = None,
    everything: Annotated[bool, typer.Option("--all", help="Replay or discard all dead letters.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print the list as JSON, including payloads.")] = False,
    home: Home = None,
) -> None:
    """List, replay or discard the messages whose handlers failed.

    The command works on the receiver's state directory, whether or not the member is running. A running member begins
    a replay within five seconds, and a stopped one at its next start.
    """
    _check_usage(action, bool(ids), everything, as_json)

    async def run() -> None:
        store = _store_in(home)
        if action == "list":
            await _list(store, as_json)
        elif action == "replay":
            count = await store.request_replay(await _selected(store, ids))
            typer.echo(f"Dead letters queued for replay: {count}")
        else:
            count = await store.discard(await _selected(store, ids))
            typer.echo(f"Dead letters discarded: {count}")

    run_async(run())


def _check_usage(action: str, has_ids: bool, everything: bool, as_json: bool) -> None:
    if action not in ("list", "replay", "discard"):
        raise typer.BadParameter(f"expected list, replay or discard, not {action!r}")
    if action == "list" and (has_ids or everything):
        raise typer.BadParameter("list takes neither an ID nor --all")
    if action != "list" and as_json:
        raise typer.BadParameter(f"{action} does not take --json")
    if has_ids and everything:
        raise typer.BadParameter("give either an ID or --all, not both")
    if action == "discard" and not (has_ids or everything):
        raise typer.BadParameter("discard needs an ID or --all")


def _store_in(home: Path | None) -> DeadLetterStore:
    from peercore.mesh.mail.dead_letters import DeadLetterStore

    with closing(Folder(home or default_home(), may_be_new=False)) as folder:
        return DeadLetterStore(folder.part("mail"))


async def _selected(store: DeadLetterStore, ids: list[str] | None) -> list[str]:
    """Return the given ids, or else all. Raises ValueError for an unknown id, before anything has changed."""
    stored = [letter.id for letter in await store.summaries()]
    if unknown := set(ids or ()).difference(stored):
        raise ValueError(f"there is no dead letter {min(unknown)!r}")
    return ids or stored


async def _list(store: DeadLetterStore, as_json: bool) -> None:
    if as_json:
        print_json([vars(letter) for letter in await store.letters()])
        return
    rows = [["ID", "SENDER", "TYPE", "REPLAY", "ERROR"]]
    for letter in await store.summaries():
        replay = "pending" if letter.replay else "-"
        cells = [letter.id, letter.sender, letter.type[:_MAX_TYPE_WIDTH], replay, letter.error]
        rows.append([printable(cell) for cell in cells])
    typer.echo(table_of(rows))
