"""``python -m peercore mesh dead-letters``. It works on files alone, so the member need not be running."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from typing import Annotated, Any

import typer

from peercore import cbor
from peercore.base.logs import printable
from peercore.cli.commands import argument
from peercore.cli.mesh.options import Home, default_home, table_of
from peercore.cli.node import print_json, run_async
from peercore.mesh.folder import Folder
lazy from peercore.mesh.mail.dead_letters import DeadLetterStore
lazy from peercore.mesh.mail.retry_file import RetryFile, Retrying

_MAX_TYPE_WIDTH = 60
_IF_RETRYING = ". If the message was being retried, start the member and wait until `dead-letters retrying` lists it"


def dead_letters(
    action: Annotated[
        str,
        argument(
            "The action. `replay` redelivers dead letters to their handlers. `retrying` lists the messages that are "
            "still being retried. `discard` deletes messages of either kind. Default: list.",
            metavar="[list|retrying|replay|discard]",
        ),
    ] = "list",
    ids: Annotated[
        list[str] | None, argument("The message ids. `replay` defaults to all dead letters.", metavar="[ID]...")
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Replay or discard all dead letters.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print the list as JSON, including payloads.")] = False,
    home: Home = None,
) -> None:
    """List, replay or discard the messages whose handlers failed.

    The command works on the receiver's state directory, whether or not the member is running. A running member acts on
    a request within five seconds, and a stopped one at its next start. `retrying` can be five seconds out of date.
    """
    _check_usage(action, bool(ids), everything, as_json)

    async def run() -> None:
        store, retry_file = _files_in(home)
        if action == "list":
            await _list(store, as_json)
        elif action == "retrying":
            await _list_retrying(retry_file, as_json)
        elif action == "replay":
            count = await store.request_replay(await _selected(store, ids))
            typer.echo(f"Dead letters queued for replay: {count}")
        else:
            await _discard(store, retry_file, ids)

    run_async(run())


def _check_usage(action: str, has_ids: bool, everything: bool, as_json: bool) -> None:
    if action not in ("list", "retrying", "replay", "discard"):
        raise typer.BadParameter(f"expected list, retrying, replay or discard, not {action!r}")
    is_listing = action in ("list", "retrying")
    if is_listing and (has_ids or everything):
        raise typer.BadParameter(f"{action} takes neither an ID nor --all")
    if as_json and not is_listing:
        raise typer.BadParameter(f"{action} does not take --json")
    if has_ids and everything:
        raise typer.BadParameter("give either an ID or --all, not both")
    if action == "discard" and not (has_ids or everything):
        raise typer.BadParameter("discard needs an ID or --all")


def _files_in(home: Path | None) -> tuple[DeadLetterStore, RetryFile]:
    with closing(Folder(home or default_home(), may_be_new=False)) as folder:
        path = folder.part("mail")
    return DeadLetterStore(path), RetryFile(path)


async def _selected(store: DeadLetterStore, ids: list[str] | None, advice: str = "") -> list[str]:
    """Return the given ids, or else all. Raises ValueError for an unknown id, before anything has changed."""
    stored = [letter.id for letter in await store.summaries()]
    if unknown := set(ids or ()).difference(stored):
        raise ValueError(f"there is no dead letter {min(unknown)!r}{advice}")
    return ids or stored


async def _discard(store: DeadLetterStore, retry_file: RetryFile, ids: list[str] | None) -> None:
    """Discard the given messages of either kind, or else all dead letters."""
    # Damage to one of the two files must not keep the other's messages from being discarded.
    retrying: set[str] = set()
    with suppress(OSError):
        retrying = {each.id for each in await retry_file.messages()}.intersection(ids or ())
    with suppress(OSError):  # a replay is in both files, and ends with its dead letter
        retrying -= {letter.id for letter in await store.summaries()}

    dead = [each for each in ids or () if each not in retrying]
    if dead or not ids:
        count = await store.discard(await _selected(store, dead, _IF_RETRYING))
        typer.echo(f"Dead letters discarded: {count}")
    if retrying:
        count = await retry_file.request_discard(list(retrying))
        typer.echo(f"Retrying messages queued for discarding: {count}")


async def _list_retrying(retry_file: RetryFile, as_json: bool) -> None:
    messages = await retry_file.messages()
    if as_json:
        print_json([_fields_of(message) for message in messages])
        return
    rows = [["ID", "SENDER", "TYPE", "ERROR"]]
    for message in messages:
        cells = [message.id, message.sender, message.type[:_MAX_TYPE_WIDTH], message.error]
        rows.append([printable(cell) for cell in cells])
    typer.echo(table_of(rows))


def _fields_of(message: Retrying) -> dict[str, Any]:
    fields = message._asdict()
    if payload := fields.pop("payload"):
        fields["payload"] = cbor.decode(payload)
    return fields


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
