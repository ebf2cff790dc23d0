"""``python -m peercore dht``: runs a node of a distributed hash table, or reads and writes the table.

Only a node can query the DHT, so ``get``, ``set`` and ``find`` start a temporary one.
"""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Annotated

import typer

from peercore.base.logs import printable
from peercore.cli.commands import argument, exit_codes, new_app, option, require_command, wrong_usage
from peercore.cli.failures import complain
from peercore.cli.node import print_json, run_async, termination
from peercore.cli.node_options import NetworkKey, checked_by, network_key_in
from peercore.cli.program import PROGRAM
from peercore.dht import Dht
from peercore.dht.addresses import read_address
from peercore.dht.dht import MAX_VALUE_BYTES
from peercore.discovery.lan import on_lan
from peercore.discovery.records import check_capability, find_providers
from peercore.discovery.seeds import load_seeds

_EPILOG = f"""\
{exit_codes("Nothing was found or stored, or no DHT node responded.")}

\b
Examples:
  {PROGRAM} dht serve --listen udp://127.0.0.1:8468
  {PROGRAM} dht set colour blue --bootstrap udp://127.0.0.1:8468
  {PROGRAM} dht get colour --bootstrap udp://127.0.0.1:8468
  {PROGRAM} dht find translate --lan
"""


def _check_text(text: str) -> None:
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{text!r:.80} is not UTF-8") from None


def _check_value(value: str) -> None:
    _check_text(value)
    if (size := len(value.encode())) > MAX_VALUE_BYTES:
        raise ValueError(f"the value is {size} bytes, which exceeds the DHT's limit of {MAX_VALUE_BYTES}")


def _check_capability(name: str) -> None:
    _check_text(name)
    check_capability(name)


app = new_app(
    "Run a node of a distributed hash table (DHT), read and write values, or find nodes by capability.", _EPILOG
)
app.callback(invoke_without_command=True)(require_command)

Seeds = Annotated[
    list[str] | None,
    option(
        "ADDRESS",
        "A DHT node to bootstrap from, as udp://HOST:PORT. Can be repeated. Default: the PEERCORE_BOOTSTRAP_PEERS "
        "and PEERCORE_BOOTSTRAP_FILE environment variables.",
    ),
]
Lan = Annotated[bool, typer.Option("--lan", help="Also discover DHT nodes on the local network.")]
Listen = Annotated[
    str | None,
    option(
        "ADDRESS",
        "The local address to listen on, as udp://HOST:PORT. Default: a free port on all interfaces.",
    ),
]
Key = Annotated[str, argument("The key (any string).", checked_by(_check_text))]


@app.command()
def serve(
    listen: Annotated[
        str, typer.Option(metavar="ADDRESS", help="The address to listen on, as udp://HOST:PORT.")
    ] = "udp://0.0.0.0:8468",
    bootstrap: Seeds = None,
    lan: Lan = False,
    network_key: NetworkKey = None,
) -> None:
    """Run a DHT node.

    The node stores values, and other nodes can bootstrap from it. Prints its address as JSON. Runs until Ctrl-C or
    SIGTERM.
    """

    async def work() -> None:
        end = termination(is_server=True)
        async with _joined(listen, bootstrap, lan, network_key, needs_others=False) as node:
            print_json({"address": node.address})
            await end.wait()

    run_async(work())


@app.command()
def get(
    key: Key,
    bootstrap: Seeds = None,
    lan: Lan = False,
    listen: Listen = None,
    network_key: NetworkKey = None,
) -> None:
    """Print the value of a key.

    Strings are printed without quotes, and other values as JSON.
    """

    async def work(node: Dht) -> bool:
        if isinstance(value := await node.get(key), str):
            print(printable(value))
        elif value is not None:
            print_json(value)
        return value is not None

    _ask(work, f"no value for the key {key!r}", listen, bootstrap, lan, network_key)


@app.command("set")
def set_value(
    key: Key,
    value: Annotated[str, argument(f"The string to store, up to {MAX_VALUE_BYTES} bytes.", checked_by(_check_value))],
    bootstrap: Seeds = None,
    lan: Lan = False,
    listen: Listen = None,
    network_key: NetworkKey = None,
) -> None:
    """Store a value for a key."""
    _ask(lambda node: node.set(key, value), "no node has stored the value", listen, bootstrap, lan, network_key)


@app.command()
def find(
    capability: Annotated[
        str, argument("The capability to look for, such as translate.", checked_by(_check_capability))
    ],
    bootstrap: Seeds = None,
    lan: Lan = False,
    listen: Listen = None,
    network_key: NetworkKey = None,
) -> None:
    """Find nodes by capability.

    Prints each matching node's record as a line of JSON.
    """

    async def work(node: Dht) -> bool:
        records = await find_providers(node, capability)
        for record in records:
            print_json(dataclasses.asdict(record))
        return bool(records)

    _ask(work, f"no node has the capability {capability!r}", listen, bootstrap, lan, network_key)


def _ask(
    work: Callable[[Dht], Awaitable[bool]],
    failure: str,
    listen: str | None,
    bootstrap: list[str] | None,
    lan: bool,
    network_key: Path | None,
) -> None:
    """Run `work` on a temporary node. If it returns False, print `failure` and exit with 1."""

    async def run() -> None:
        async with _joined(listen, bootstrap, lan, network_key, needs_others=True) as node:
            if not await work(node):
                complain("dht", failure)
                raise typer.Exit(1)

    run_async(run())


@asynccontextmanager
async def _joined(
    listen: str | None, bootstrap: list[str] | None, lan: bool, network_key: Path | None, needs_others: bool
) -> AsyncIterator[Dht]:
    """Run a DHT node for the duration of the context. With `needs_others`, fail unless another node responds."""
    key = network_key_in(network_key)
    with wrong_usage():
        seeds = bootstrap or load_seeds()
    if needs_others and not seeds and not lan:
        raise typer.BadParameter(
            "no bootstrap node: pass --bootstrap udp://host:port or --lan, or set PEERCORE_BOOTSTRAP_FILE"
        )
    with wrong_usage():
        ipv6 = any(":" in read_address("--bootstrap", seed).host for seed in seeds)
        node = Dht(listen or ("udp://[::]:0" if ipv6 else "udp://0.0.0.0:0"), seeds, network_key=key)
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(node)
        if lan:
            await stack.enter_async_context(on_lan(node, key))
        if needs_others and not node.get_stats()["contacts"]:
            raise ConnectionError(f"no DHT node answered at {', '.join(seeds) or 'the local network'}")
        yield node
