"""``python -m peercore queue``: inspects and repairs an offline queue while services keep using it.

It works on every v1.2 queue file, and on PostgreSQL. Commands that only read never modify or create a file.
`queue_file` opens and filters the queue, `queue_lines` has the export format, and `queue_view` prints the results.
"""

from __future__ import annotations

import asyncio
import re
import sqlite3
import sys
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from peercore.base.logs import printable
from peercore.base.url import without_credentials
from peercore.cli import queue_lines
from peercore.cli import queue_view as view
from peercore.cli.commands import argument, exit_codes, new_app, option, require_command
from peercore.cli.failures import complain, reported, whoever_reads
from peercore.cli.program import PROGRAM
from peercore.cli.queue_file import (
    Filter,
    Location,
    QueueFileError,
    located,
    moment_before,
    opened,
    resolved,
    split_location,
    stream,
)
from peercore.queue.location import DEFAULT_PATH, URL_VARIABLE
from peercore.queue.offline_queue import PersistentOfflineQueue
from peercore.queue.records import SCHEDULED

_EPILOG = f"""\
FILE is a queue file or a postgresql:// URL. Default: the {URL_VARIABLE} environment variable if set, otherwise
{DEFAULT_PATH}.

{exit_codes("The queue operation failed.")}

\b
Examples:
  {PROGRAM} queue ls data/offline_queue.db --status failed --older-than 7d
  {PROGRAM} queue inspect data/offline_queue.db 6f1c0c7e-5b0e-4d3c-9f43-0d1f6a7f2b11
  {PROGRAM} queue replay data/offline_queue.db --recipient agent-7 --dry-run
  {PROGRAM} queue export old.db | {PROGRAM} queue import new.db -
"""

app = new_app("Inspect and repair an offline queue, even while it is in use.", _EPILOG)

_EXPECTED = (QueueFileError, sqlite3.Error, ModuleNotFoundError, UnicodeEncodeError)  # an argument that is not UTF-8

_FILE_HELP = (
    f"FILE is a queue file or a postgresql:// URL. Default: the {URL_VARIABLE} environment variable if set, otherwise "
    f"{DEFAULT_PATH}."
)

_FILE = argument(_FILE_HELP, metavar="FILE")
File = Annotated[str | None, _FILE]
Status = Annotated[str | None, option("TEXT", "Filter by status: scheduled, pending, delivered or failed.")]
Recipient = Annotated[str | None, option("ID", "Filter by recipient.")]
_AGE = option("AGE", "Select only messages older than this, such as 90s, 30m, 12h, 7d or 2w.")
OlderThan = Annotated[str | None, _AGE]
Ids = Annotated[
    list[str] | None,
    typer.Option("--id", metavar="TEXT", help="Select the message with this id. Can be repeated."),
]
Limit = Annotated[
    int | None,
    typer.Option(min=0, metavar="N", help="Print at most this many messages. Default: no limit."),
]
AsJson = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
AsLines = Annotated[bool, typer.Option("--json", help="Print one line of JSON per message.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show what would happen without changing anything.")]


class _Commands(TyperGroup):
    """A command group that removes the passwords of URLs from usage errors."""

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except Exception as error:  # a usage error quotes the argument that is out of place, which may be a URL
            if isinstance(text := vars(error).get("message"), str):
                vars(error)["message"] = re.sub(r"\w://\S+", lambda url: without_credentials(url[0]), text)
            raise


app.callback(cls=_Commands, invoke_without_command=True)(require_command)


@app.command()
def ls(
    where: File = None,
    status: Status = None,
    recipient: Recipient = None,
    older_than: OlderThan = None,
    limit: Limit = None,
    as_json: AsLines = False,
) -> None:
    """List messages in insertion order.

    The table truncates long values. Use --json to get every column as stored.

    A delayed message is listed as scheduled, and its next try is the time at which it is due.
    """
    file = located(where)
    wanted = Filter(status, recipient, moment_before(older_than), limit)
    with reported("queue ls", *_EXPECTED):
        out = view.console()
        show = _print_json if as_json else view.Listing(out).add
        asyncio.run(_each(file, wanted, show))


@app.command()
def export(
    where: File = None,
    status: Status = None,
    recipient: Recipient = None,
    older_than: OlderThan = None,
    limit: Limit = None,
    as_json: Annotated[
        bool, typer.Option("--json", help="This option has no effect, because the output is always JSON.")
    ] = False,
) -> None:
    """Export messages as JSON Lines, for use with `import`.

    Each line contains every column of one message, as stored. Messages added during the export may be omitted.

    Failed delivery attempts are listed under "attempts". "recipient_offline" is true if the recipient is marked
    offline. "verbatim" is true for a corrupt message, so that `import` copies it instead of rejecting it.

    Delayed messages have the status "scheduled", so --status pending leaves them out, with a warning.
    """
    file = located(where)
    wanted = Filter(status, recipient, moment_before(older_than), limit)
    with reported("queue export", *_EXPECTED):
        asyncio.run(_export(file, wanted))


async def _export(file: Location, wanted: Filter) -> None:
    async with opened(file, read_only=True) as source:
        await _warn_of_delayed(source, await resolved(source, wanted))
        with_history = await source._history()
        async for record in stream(source, wanted):
            _print_json(with_history(queue_lines.exported(record)))


async def _warn_of_delayed(source: PersistentOfflineQueue, wanted: Filter) -> None:
    """Warn if an export of the pending messages leaves out delayed ones, which have not been sent either."""
    if wanted.status != "pending":
        return
    counts = await source.purge(status=SCHEDULED, recipient_id=wanted.recipient, older_than=wanted.before, dry_run=True)
    if count := counts.get(SCHEDULED):
        remedy = "export delayed messages with --status scheduled, or omit --status"
        complain("queue export", f"warning: --status pending leaves out {_messages(count)} with a delay; {remedy}")


def _print_json(record: dict[str, Any]) -> None:
    sys.stdout.write(view.json_text(record) + "\n")


async def _each(file: Location, wanted: Filter, show: Any) -> None:
    async with opened(file, read_only=True) as source:
        async for record in stream(source, wanted):
            show(record)


@app.command()
def inspect(
    words: Annotated[list[str], typer.Argument(metavar="[FILE] ID", help=f"ID is the id of the message. {_FILE_HELP}")],
    as_json: AsJson = False,
) -> None:
    """Show one message in full.

    Includes every column, the formatted payload, the current lease holder, and errors from earlier attempts.
    """
    file, message_id = split_location(words, "ID")
    with reported("queue inspect", *_EXPECTED):
        record, attempts = asyncio.run(_message(file, message_id))
        if as_json:
            sys.stdout.write(view.json_text({"message": record, "attempts": attempts}, indent=2) + "\n")
        else:
            view.show_message(record, attempts, view.console())


async def _message(file: Location, message_id: str) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    async with opened(file, read_only=True) as source:
        records = await source.records(message_ids=[message_id])
        if not records:
            raise QueueFileError(f"no message {message_id!r} in {file}")
        return records[0], await source.attempts(message_id)


@app.command()
def stats(where: File = None, as_json: AsJson = False) -> None:
    """Show message counts.

    Counts all messages by status, and pending messages by recipient.
    """
    with reported("queue stats", *_EXPECTED):
        counts = asyncio.run(_counts(located(where)))
        if as_json:
            sys.stdout.write(view.json_text(counts, indent=2) + "\n")
        else:
            view.show_stats(counts, view.console())


async def _counts(file: Location) -> dict[str, Any]:
    async with opened(file, read_only=True) as source:
        found = await source.get_stats()
        scheduled = await source._count_scheduled()
        oldest = [record async for record in stream(source, Filter("pending", limit=1))]
        size = file.stat().st_size if isinstance(file, Path) else await source._server_bytes()
    known = found.pending + found.delivered + found.failed
    return {
        "file": str(file),
        "bytes": size,
        "total_messages": found.total_messages + scheduled,
        **({"scheduled": scheduled} if scheduled else {}),
        "pending": found.pending,
        "delivered": found.delivered,
        "failed": found.failed,
        "other": found.total_messages - known,
        "oldest_pending": oldest[0]["created_at"] if oldest else None,
        "by_recipient": found.by_recipient,
    }


@app.command()
def replay(
    where: File = None,
    ids: Ids = None,
    recipient: Recipient = None,
    everything: Annotated[bool, typer.Option("--all", help="Replay every failed message.")] = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Requeue failed messages.

    Select messages with --id, --recipient or --all. They become due immediately, their retry counts are reset, and they
    do not expire for at least 72 hours.

    If an --id matches no message, the others are still replayed and the exit code is 1.
    """
    _need_choice(everything, bool(ids) or recipient is not None, "--id, --recipient")
    file = located(where)
    with reported("queue replay", *_EXPECTED):
        count, unknown = asyncio.run(_replay(file, ids or None, recipient, dry_run))
        with whoever_reads():
            if as_json:
                typer.echo(view.json_text({"file": str(file), "replayed": count, "dry_run": dry_run}))
            else:
                verb = "would be" if dry_run else "is" if count == 1 else "are"
                typer.echo(f"{_messages(count)} {verb} pending again.")
        if unknown:
            raise typer.Exit(1)


async def _replay(file: Location, ids: list[str] | None, recipient: str | None, dry_run: bool) -> tuple[int, bool]:
    """Return the number of replayed messages, and whether any of `ids` is unknown."""
    unknown = False
    async with opened(file, read_only=dry_run) as target:
        for message_id in ids or ():
            records = await target.records(message_ids=[message_id])
            if why := _why_not_replayed(records, recipient):
                complain("queue replay", f"skipped {message_id!r}: {why}")
            unknown |= not records
        count: int = await target.replay(message_ids=ids, recipient_id=recipient, dry_run=dry_run)
    return count, unknown


def _why_not_replayed(records: list[dict[str, Any]], recipient: str | None) -> str | None:
    if not records:
        return "there is no such message"
    if records[0]["status"] != "failed":
        return f"it is {records[0]['status']}, not failed"
    return None if recipient in (None, records[0]["recipient_id"]) else f"it is not for {recipient!r}"


@app.command()
def purge(
    where: File = None,
    ids: Ids = None,
    status: Status = None,
    recipient: Recipient = None,
    older_than: OlderThan = None,
    everything: Annotated[bool, typer.Option("--all", help="Delete every message.")] = False,
    dry_run: DryRun = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    compact: Annotated[
        bool,
        typer.Option(
            "--compact",
            help="Compact the queue afterwards to reclaim disk space. Blocks other writers while it runs.",
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Delete messages permanently.

    Select messages with --id, --status, --recipient and --older-than, or pass --all. A message must match all of them.
    In a terminal, shows the number of matching messages and asks for confirmation first.

    If the queue has no message with an --id, the others are still deleted and the exit code is 1.

    --older-than keeps unsent messages, unless you also pass --status pending or --status scheduled.
    """
    file = located(where)
    wanted = Filter(status, recipient, moment_before(older_than))
    _need_choice(everything, bool(ids) or wanted.narrows, "--id, --status, --recipient, --older-than")
    with reported("queue purge", *_EXPECTED):
        if not (dry_run or yes) and sys.stdin.isatty():
            _confirm(asyncio.run(_purge(file, wanted, ids, dry_run=True))[0], file)
        counts, unknown = asyncio.run(_purge(file, wanted, ids, dry_run, compact))
        for message_id in unknown:
            complain("queue purge", f"skipped {message_id!r}: there is no such message")
        if as_json:
            done = {"file": str(file), "deleted": counts, "total": sum(counts.values()), "dry_run": dry_run}
            sys.stdout.write(view.json_text(done) + "\n")
        else:
            typer.echo(f"{_by_status(counts)} {'would be ' if dry_run else ''}deleted.")
        if unknown:
            raise typer.Exit(1)


async def _purge(
    file: Location, wanted: Filter, ids: list[str] | None, dry_run: bool, compact: bool = False
) -> tuple[dict[str, int], list[str]]:
    """Return the numbers of deleted messages by status, and those of `ids` that the queue does not have."""
    async with opened(file, read_only=dry_run) as target:
        unknown = [each for each in ids or () if not await target.records(message_ids=[each])]
        wanted = await resolved(target, wanted)
        counts: dict[str, int] = await target.purge(
            status=... if wanted.status is None else wanted.status,
            recipient_id=... if wanted.recipient is None else wanted.recipient,
            older_than=wanted.before or ...,
            message_ids=ids or ...,
            dry_run=dry_run,
        )
        if compact and not dry_run:
            await target.compact()
        return counts, unknown


def _confirm(counts: dict[str, int], file: Location) -> None:
    question = f"Delete {_by_status(counts)} from {printable(str(file))}?"
    if not typer.confirm(question, err=True):
        raise QueueFileError("nothing deleted")


@app.command("import")
def import_(
    words: Annotated[
        list[str],
        typer.Argument(metavar="[FILE] LINES", help=f"LINES is the file to import, or - for stdin. {_FILE_HELP}"),
    ],
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Import messages written by `export`.

    Also accepts a JSON array of records. Timestamps can be Unix time or ISO 8601 (UTC if there is no offset). The queue
    file is created if it does not exist.

    All records are staged in $TMPDIR and validated first. If any is invalid, nothing is imported. Messages already in
    the queue are skipped. A record with an existing id but different content is invalid.
    """
    file, lines = split_location(words, "LINES")
    with reported("queue import", *_EXPECTED):
        added, known = queue_lines.import_lines(file, lines, dry_run)
        if as_json:
            done = {"file": str(file), "added": added, "already_there": known, "dry_run": dry_run}
            sys.stdout.write(view.json_text(done) + "\n")
        else:
            typer.echo(f"{_messages(added)} {'would be ' if dry_run else ''}added, {known} already there.")


def _need_choice(everything: bool, chosen: bool, options: str) -> None:
    """Refuse to change all messages by accident; raises typer.BadParameter."""
    if everything and chosen:
        raise typer.BadParameter(f"--all cannot be combined with {options}")
    if not everything and not chosen:
        raise typer.BadParameter(f"select messages with {options}, or --all")


def _messages(count: int) -> str:
    return f"{count} message{'' if count == 1 else 's'}"


def _by_status(counts: dict[str, int]) -> str:
    parts = ", ".join(f"{count} {printable(str(status))}" for status, count in sorted(counts.items()))
    return _messages(sum(counts.values())) + (f" ({parts})" if parts else "")
