"""``python -m peercore mesh space NAME``: read and write a space from a shell.

A space is a set of maps and an event log that members replicate. Only one process at a time holds a state directory's
replicas, so commands send their operations to it through an `ask` function. `_run` provides that function. It reads the
shared options from the typer context, which is why the commands' parameters look unused.
"""

from __future__ import annotations

import asyncio
import json
import os
import select
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Any

import typer

from peercore.cli.commands import argument, new_app, option, wrong_usage
from peercore.cli.mesh.options import Home, Join, Name, open_mesh, run_delegate
from peercore.cli.node import payload_in
from peercore.cli.node_options import NetworkKey
from peercore.cli.program import PROGRAM
from peercore.mesh.delegated import DelegatedMesh
from peercore.mesh.member_list import logger
from peercore.mesh.spaces.definition import Definition
lazy from peercore.mesh.spaces.tools import MAX_PAGE_ITEMS, Json

_Ask = Callable[..., Awaitable[Any]]
_FOLLOW_S = 0.1  # the polling interval of `log --follow`
_PAUSED_S = 0.005  # the polling interval while stdout is full
_EPILOG = f"""\b
Examples:
  {PROGRAM} mesh space plan set owners task-7 '"ann"'
  {PROGRAM} mesh space plan get owners task-7
  {PROGRAM} mesh space plan append decision '{{"task": 7}}' --to ben
  {PROGRAM} mesh space plan log --follow
"""

app = new_app("Read and write a space's shared maps and event log.", _EPILOG)

Map = Annotated[str, argument("The name of a map.", metavar="MAP")]
Value = Annotated[
    str,
    argument("The value as JSON (strings need double quotes). Use - to read from stdin.", metavar="JSON"),
]
Members = Annotated[
    str | None,
    option(
        "NAME,...",
        "Use the private space shared by these members (comma-separated). Default: the space that is open to all "
        "members.",
    ),
]


@app.callback()
def _choose(space: Annotated[str, argument("The name of the space.", metavar="NAME")]) -> None:
    pass


@app.command()
def get(
    context: typer.Context,
    map_name: Annotated[str, argument("The name of a map, a set or a counter.", metavar="MAP")],
    key: Annotated[
        str | None, argument("The key to read. Default: print the whole map, set or counter.", metavar="[KEY]")
    ] = None,
    members: Members = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Print a value as JSON.

    The exit code is 1 if the key is missing.
    """

    async def act(ask: _Ask) -> None:
        if key is None:
            return await _print([await _whole(ask, map_name)])
        if not (found := await ask("get", map=map_name, key=key))["found"]:
            raise ValueError(f"{map_name!r} has no key {key!r}")
        await _print([found["value"]])

    _run(context, act, may_create=False)


@app.command("set", context_settings={"ignore_unknown_options": True})  # so that -5 is a value
def set_(
    context: typer.Context,
    map_name: Map,
    key: Annotated[str, argument("The key to set (any string).", metavar="KEY")],
    value: Value,
    members: Members = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Store a value in a map.

    The change is sent to all reachable replicas of the space.
    """
    given = _json_in(value)

    async def act(ask: _Ask) -> None:
        await ask("set", map=map_name, key=key, value=given)
        await _sync(ask, has_written=True)

    _run(context, act)


@app.command()
def watch(
    context: typer.Context,
    map_name: Annotated[
        str | None, argument("Watch only this map, set or counter. Default: all of them.", metavar="[MAP]")
    ] = None,
    members: Members = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Print the current values, then watch for changes.

    Prints one line of JSON per key. Runs until Ctrl-C.
    """

    async def act(ask: _Ask) -> None:
        shown = _Shown()
        while True:
            await _print([each for each in shown.news_in(await ask("watch")) if map_name in (None, each["name"])])

    _run(context, act)


@app.command()
def append(
    context: typer.Context,
    kind: Annotated[str, argument("An event kind of your choice, such as decision.", metavar="KIND")],
    payload: Annotated[
        str, argument("The event's payload as JSON. Use - to read from stdin. Default: null.", metavar="JSON")
    ] = "null",
    to: Annotated[
        list[str] | None,
        option(
            "NAME",
            "A recipient of the event. Other members of the space can still read it. Can be repeated.",
        ),
    ] = None,
    members: Members = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Append an event to the log.

    The event is sent to all reachable replicas of the space, and printed as JSON.
    """
    given = _json_in(payload)

    async def act(ask: _Ask) -> None:
        event = await ask("append", kind=kind, payload=given, to=to or [])
        await _sync(ask, has_written=True)
        await _print([event])

    _run(context, act)


@app.command()
def log(
    context: typer.Context,
    kind: Annotated[str | None, option("TEXT", "Print only the events of this kind.")] = None,
    author: Annotated[str | None, option("NAME", "Print only events written by this member.")] = None,
    follow: Annotated[
        bool, typer.Option("--follow", help="Keep running, and print new events as they arrive.")
    ] = False,
    members: Members = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Print the event log.

    Prints one line of JSON per event, in causal order: each event follows those that its author had already seen.
    """

    async def act(ask: _Ask) -> None:
        read = partial(ask, "read", limit=MAX_PAGE_ITEMS, kind=kind, author=author)
        page = await read()
        while page["events"] or follow:
            await _print(page["events"])
            await asyncio.sleep(0 if page["events"] else _FOLLOW_S)
            page = await read(after=page["next"])

    _run(context, act, may_create=follow)


class _Shown:
    """Remembers what `watch` has printed, to suppress duplicates.

    When another process takes over the spaces, the watch restarts and receives all keys again. Keys that are missing
    from that listing are reported as deleted.
    """

    def __init__(self) -> None:
        self._hashes: dict[tuple[str, str], int] = {}
        self._unconfirmed: set[tuple[str, str]] = set()

    def news_in(self, page: Json) -> list[Json]:
        """Return the changes in `page` that should be printed."""
        if page["is_new"]:
            self._unconfirmed = set(self._hashes)
        news = [each for each in page["changes"] if self._is_news(each)]
        while self._unconfirmed and not page["has_more"]:
            name, key = self._unconfirmed.pop()
            del self._hashes[name, key]
            news.append({"name": name, "key": key, "value": None, "deleted": True, "author": None})
        return news

    def _is_news(self, change: Json) -> bool:
        key = change["name"], change["key"]
        self._unconfirmed.discard(key)
        before = self._hashes.pop(key, None)
        if not change["deleted"]:
            self._hashes[key] = hash(json.dumps(change["value"], sort_keys=True))
        return before != self._hashes.get(key) or change["author"] is not None


def _run(context: typer.Context, act: Callable[[_Ask], Awaitable[None]], *, may_create: bool = True) -> None:
    """Synchronize the space and then await `act`, so that reads are current and writes win over earlier ones."""
    assert context.parent is not None
    given = context.params
    space = context.parent.params["space"]
    members = None if given["members"] is None else given["members"].split(",")
    with wrong_usage():
        Definition.checked(space, members)

    async def visit(mesh: DelegatedMesh) -> None:
        ask = partial(client.ask, space, members)
        if not (may_create or await ask("exists")):
            raise ValueError(f"no reachable member has the space {space!r}: check its name and --members")
        await _sync(ask)
        await act(ask)

    mesh = open_mesh(DelegatedMesh, given["home"], given["join"], given["network_key"], name=given["name"])
    client = mesh.add_spaces()
    run_delegate(mesh, visit)


async def _sync(ask: _Ask, *, has_written: bool = False) -> None:
    if warning := await ask("sync", has_written=has_written):
        logger.warning("%s", warning)


async def _whole(ask: _Ask, name: str) -> Any:
    """Read all pages of a collection. Return a dict for a map, a sorted list for a set, or a counter's value."""
    read = partial(ask, "list", map=name, limit=MAX_PAGE_ITEMS)
    entries = (page := await read())["entries"]
    while page["next"] is not None:
        entries |= (page := await read(after=page["next"]))["entries"]
    return {"set": sorted(entries), "counter": entries.get("")}.get(page["names"].get(name), entries)


def _json_in(word: str) -> Any:
    return payload_in(sys.stdin.read() if word == "-" else word, "JSON")


async def _print(values: list[Any]) -> None:
    """Print JSON lines without blocking the loop, which must be able to hand over the spaces while stdout is full."""
    data = memoryview("".join(json.dumps(each, sort_keys=True) + "\n" for each in values).encode())
    output = select.poll()
    output.register(sys.stdout, select.POLLOUT)
    if any(events & select.POLLERR for _, events in output.poll(0)):
        raise BrokenPipeError
    while data:
        if output.poll(0):
            data = data[os.write(sys.stdout.fileno(), data[: select.PIPE_BUF]) :]
        else:
            await asyncio.sleep(_PAUSED_S)
