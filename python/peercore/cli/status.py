"""``python -m peercore status``: how a running service is, by its health endpoint or over a link."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Annotated, Any

import typer
from rich.table import Table

from peercore import Node
from peercore.cli.node import KeyFile, PeerId, identity_in, run_async
from peercore.cli.queue_view import console, json_text
from peercore.logs import printable
from peercore.metrics.asgi import HEALTH
from peercore.metrics.health import UNHEALTHY
from peercore.node.errors import RequestFailed
from peercore.pool.errors import ServerError
from peercore.pool.manager import PooledConnectionManager
from peercore.url import HTTP_SCHEMES, parse_url, scheme_of

_TYPE = "status"


def status(
    target: Annotated[str, typer.Argument(metavar="ADDRESS", help="Of a node, or an http:// URL.", show_default=False)],
    peer_id: PeerId = None,
    identity: KeyFile = None,
    timeout: Annotated[float, typer.Option(min=0.1, help="Seconds to wait.")] = 10.0,
    as_json: Annotated[bool, typer.Option("--json", help="Print the answer as JSON.")] = False,
) -> None:
    """Show how a running service is: its components, what is wrong with them, and what they count.

    A URL is asked for /health unless it has another path: see `Monitor.asgi_app`. A node knows who asks by the key in
    --identity, and tells those whom its operator has named: see `Monitor.answer_to`, and `node --status-for`.

    \b
    Exit codes: 0 it works, 1 it is unhealthy or does not tell, 2 wrong usage.

    \b
    Examples:
      python -m peercore status tcp://127.0.0.1:7400 --identity operator.pem
      python -m peercore status http://127.0.0.1:8000 --json
    """

    async def ask() -> None:
        if not scheme_of(target):
            raise ValueError(f"{target} is no address of a node and no URL: it begins with tcp:// or http://")
        if scheme_of(target) in HTTP_SCHEMES:
            health = await _over_http(target, timeout)
        else:
            health = await _over_link(target, peer_id, identity, timeout)
        if as_json:
            typer.echo(json_text(health, indent=2))
        else:
            try:
                _show(health)
            except (LookupError, TypeError, AttributeError):
                raise ValueError(f"{target} tells something that is no health; --json shows it") from None
        if health["status"] == UNHEALTHY:
            raise typer.Exit(1)

    run_async(ask())


async def _over_http(url: str, timeout: float) -> dict[str, Any]:
    rest = parse_url(url).rest
    path, mark, query = rest.partition("#")[0].partition("?")
    pool = PooledConnectionManager()
    pool.register_peer(url, url.removesuffix(rest), max_retries=1, total_timeout=timeout)
    try:
        answer = await pool.request_full(url, "GET", (path.rstrip("/") or HEALTH) + mark + query)
        status, text = answer.status, answer.content
    except ServerError as error:  # 503: it is unhealthy, and says why
        status, text = error.status, error.body
    except Exception as error:  # of the network and of HTTP: the pool has many
        raise ConnectionError(f"{url} does not answer: {error or type(error).__name__}") from None
    finally:
        await pool.stop()
    try:
        return _checked(json.loads(text))
    except ValueError:
        raise ValueError(f"{url} answers with status {status} and tells no health") from None


async def _over_link(address: str, peer_id: str | None, identity: Any, timeout: float) -> dict[str, Any]:
    async with Node(identity_in(identity), None, connection_timeout=timeout) as own:
        peer = await own.dial(address, peer_id)
        try:
            return _checked(await own.request(peer, _TYPE, timeout=timeout))
        except (RequestFailed, ValueError):
            raise ValueError(f"the node tells its status to those it was told to, not to {own.peer_id}") from None


def _checked(health: Any) -> dict[str, Any]:
    if isinstance(health, dict) and isinstance(health.get("components"), dict) and "status" in health:
        return health
    raise ValueError("no health")


def _show(health: Mapping[str, Any]) -> None:
    table = Table(title=printable(health["status"]), title_justify="left")
    for title in ("name", "component", "status", "figures"):
        table.add_column(title, overflow="fold")
    for name, component in health["components"].items():
        row = (name, component["component"], component["status"], _counts(component["figures"]))
        table.add_row(*map(printable, row))
    out = console()
    out.print(table)
    for reason in health["reasons"]:
        out.print(printable(reason))


def _counts(figures: Mapping[str, Any], *, within: bool = False) -> str:
    """Return what is not 0 in words, with the figures within it, such as those of a pool's peers, in brackets."""
    found = []
    for name, figure in figures.items():
        if isinstance(figure, int) and figure:
            found.append(f"{name} {figure}")
        elif isinstance(figure, Mapping) and not within and (inner := _counts(figure, within=True)):
            found.append(f"{name} ({inner})")
    return ", ".join(found)
