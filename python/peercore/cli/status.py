"""``python -m peercore status``: the health of a running service, by its health endpoint or over a link."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any

import typer
from rich.table import Table

from peercore import Node
from peercore.base.logs import printable
from peercore.base.url import HTTP_SCHEMES, parse_url, without_credentials
from peercore.cli.commands import argument
from peercore.cli.failures import whoever_reads
from peercore.cli.node import PeerId, run_async
from peercore.cli.node_options import (
    KeyFile,
    NetworkKey,
    check_node_address,
    dialling_node,
)
from peercore.cli.queue_view import console, json_text
from peercore.metrics.asgi import HEALTH
from peercore.metrics.health import DEGRADED, HEALTHY, state_named
from peercore.node.errors import RequestFailed
from peercore.pool.errors import ServerError
from peercore.pool.manager import PooledConnectionManager

_TYPE = "status"
_MAX_TIMEOUT_S = 1e6  # stands for inf, which a node does not take


def status(
    target: Annotated[str, argument("The address of a node, or the HTTP URL of a service.", metavar="ADDRESS")],
    peer_id: PeerId = None,
    identity: KeyFile = None,
    timeout: Annotated[
        float, typer.Option(min=0.1, metavar="SECONDS", help="The response timeout, in seconds.")
    ] = 10.0,
    as_json: Annotated[bool, typer.Option("--json", help="Print the response as JSON.")] = False,
    network_key: NetworkKey = None,
) -> None:
    """Show the health of a running service.

    Lists each component's status and counters, and the cause of any problem.

    The URL path defaults to /health. Any endpoint that returns JSON with a `status` key is supported. The
    endpoint of `run --metrics` also reports the components, as does `Monitor.asgi_app()` without an application.

    A node responds only to peer ids allowed by `Monitor.answer_to` or `node --status-for`. Pass an allowed key
    with --identity.

    \b
    Exit codes:
      0    The service is healthy or degraded.
      1    The service is unhealthy or does not respond.
      2    Usage error.

    \b
    Examples:
      peercore status tcp://127.0.0.1:7400 --identity operator.pem
      peercore status http://127.0.0.1:8000 --json
    """
    is_url = _is_url(target)
    timeout = min(timeout, _MAX_TIMEOUT_S)

    async def ask() -> None:
        if not is_url:
            own = dialling_node(identity, network_key, connection_timeout=timeout)
            code = 200
            health = await _over_link(own, target, peer_id, timeout)
        else:
            code, health = await _over_http(target, timeout)
        with whoever_reads():
            if as_json:
                typer.echo(json_text(health, indent=2))
            else:
                _show(health)
        if code >= 300 or state_named(health["status"]) not in (HEALTHY, DEGRADED):
            raise typer.Exit(1)

    run_async(ask())


def _is_url(target: str) -> bool:
    """Return True for an HTTP URL, False for the address of a node. Raises typer.BadParameter for anything else."""
    with suppress(ValueError):
        check_node_address(target)
        return False
    with suppress(ValueError):
        url = parse_url(target)
        if url.scheme in HTTP_SCHEMES or url.unix_path:
            return True
    expected = "write tcp://HOST:PORT or http://HOST:PORT"
    raise typer.BadParameter(
        f"{without_credentials(target)!r} is not a node address or a URL: {expected}", param_hint="ADDRESS"
    )


async def _over_http(target: str, timeout: float) -> tuple[int, dict[str, Any]]:
    """Return the HTTP status and the health."""
    url = parse_url(target)
    origin = target.removesuffix(url.rest)
    path, mark, query = url.rest.partition("#")[0].partition("?")
    path = path if path.strip("/") else HEALTH
    shown = origin.replace(f"{url.userinfo}@", "", 1) + path  # without password and query, which may be secret
    pool = PooledConnectionManager()
    base_url = f"http://{url.userinfo}{url.userinfo and '@'}{url.host}" if url.unix_path else origin
    pool.register_peer(shown, base_url, max_retries=1, total_timeout=timeout, unix_socket=url.unix_path or None)
    try:
        response = await pool.request_full(shown, "GET", path + mark + query)
        code = response.status
        body = response.content
    except ServerError as error:  # 503: it is unhealthy, and says why
        code = error.status
        body = error.body
    except Exception as error:  # the pool raises many kinds of network and HTTP errors
        raise ConnectionError(f"{shown} does not respond: {str(error) or type(error).__name__}") from None
    finally:
        await pool.stop()
    try:
        health = json.loads(body)
    except ValueError, RecursionError:
        health = body.decode(errors="replace").strip()
    try:
        return code, _checked(health)
    except ValueError:
        raise ValueError(f"{shown} responds with status {code} and no health report: see Monitor.asgi_app") from None


async def _over_link(own: Node, address: str, peer_id: str | None, timeout: float) -> dict[str, Any]:
    async with own:
        peer = await own.dial(address, peer_id)
        try:
            return _checked(await own.request(peer, _TYPE, timeout=timeout))
        except RequestFailed, ValueError:
            raise ValueError(
                f"the node does not show its status to {own.peer_id}: allow it there with --status-for"
            ) from None


def _checked(health: Any) -> dict[str, Any]:
    """Return a health report with a ``status`` key. A bare status such as "ok" is accepted. Raises ValueError."""
    if isinstance(health, dict) and "status" in health:
        return health
    if isinstance(health, str) and state_named(health):
        return {"status": health}
    raise ValueError("not a health report")


def _show(health: Mapping[str, Any]) -> None:
    try:
        lines = [_table(health), *map(printable, health["reasons"])]
    except LookupError, TypeError, AttributeError:  # the report did not come from a peercore Monitor
        lines = [printable(str(health["status"]))]
        lines += [printable(f"{name}: {value}") for name, value in health.items() if name != "status"]
    out = console()
    for line in lines:
        out.print(line)


def _table(health: Mapping[str, Any]) -> Table:
    table = Table(title=printable(health["status"]), title_justify="left")
    for title in ("name", "component", "status", "figures"):
        table.add_column(title, overflow="fold")
    for name, component in health["components"].items():
        row = (name, component["component"], component["status"], _counts(component["figures"]))
        table.add_row(*map(printable, row))
    return table


def _counts(figures: Mapping[str, Any], *, within: bool = False) -> str:
    """Format the nonzero counters. One level of nested ones, such as those of a pool's peers, goes in parentheses."""
    found = []
    for name, figure in figures.items():
        if isinstance(figure, int) and figure:
            found.append(f"{name} {figure}")
        elif isinstance(figure, Mapping) and not within and (inner := _counts(figure, within=True)):
            found.append(f"{name} ({inner})")
    return ", ".join(found)
