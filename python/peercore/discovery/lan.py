"""Finds DHT seeds on the local network by mDNS (RFC 6762), so that nodes need no configured addresses.

`Discovery` enters `on_lan` if ``lan=True``. Each node announces only its DHT address, and joins the addresses that
others announce. Everything else is then looked up in the DHT.
"""

from __future__ import annotations

import asyncio
import hmac
import ipaddress
import secrets
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from peercore.base.extras import needs_extra
from peercore.base.logs import get_logger
from peercore.base.platform.interfaces import Interface, interfaces
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import end_task
from peercore.dht import Dht
from peercore.dht.addresses import Address, read_address
from peercore.transports.addresses import advertised

logger = get_logger("peercore.discovery")

_FIRST_CONTACT_S = 1.5  # an mDNS responder may delay its response by up to a second
_POLL_S = 0.05
_RESOLVE_MS = 3000
_WATCH_S = 1.0
_MAX_JOINING = 64
_MAX_ADDRESSES = 8


@asynccontextmanager
async def on_lan(dht: Dht, network_key: bytes | None = None) -> AsyncIterator[None]:
    """Announce a running DHT node, and join those that others announce. Entering waits briefly for a first contact."""

    known: set[Interface] | None = None  # None while the search fails
    is_logged = False

    async def refresh() -> None:
        """Restart mDNS if the interfaces have changed, since multicast sockets cover only those present at opening."""
        nonlocal known, is_logged
        try:
            if (present := _usable_interfaces()) != known:
                await session.aclose()
                await session.enter_async_context(_announced(dht, network_key))
                known = present
                is_logged = False
        except (OSError, RuntimeError) as error:  # zeroconf raises the latter if it has no interface
            if not is_logged:
                logger.warning("mDNS discovery on the local network failed; retrying: %s", error)
            known = None
            is_logged = True

    async def follow() -> None:
        while True:
            await asyncio.sleep(_WATCH_S)
            await refresh()

    async with AsyncExitStack() as session:
        await refresh()
        following = asyncio.ensure_future(follow())
        try:
            for _ in range(int(_FIRST_CONTACT_S / _POLL_S)):
                if dht.get_stats()["contacts"]:
                    break
                await asyncio.sleep(_POLL_S)
            yield
        finally:
            await end_task(following)


def _usable_interfaces() -> set[Interface]:
    return {each for each in interfaces() if each.is_up}


@asynccontextmanager
async def _announced(dht: Dht, network_key: bytes | None) -> AsyncIterator[None]:
    """Run one mDNS session on the current interfaces: announce this node, and join the nodes that appear."""
    with needs_extra("lan", "lan=True"):
        from zeroconf import InterfaceChoice, IPVersion, ServiceStateChange
        from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

    # Each network key gets its own service name, derived so that it does not reveal the key.
    mesh = (
        "peercore" if network_key is None else "pc-" + hmac.digest(network_key, b"peercore mdns", "sha256").hex()[:12]
    )
    service = f"_{mesh}._udp.local."
    label = secrets.token_hex(8)
    own = read_address("listen", dht.address)
    ranked = [read_address("listen", address).host for address in advertised([dht.address])]
    if not ranked:
        raise OSError("no interface has an address")
    hosts = [host for host in ranked if not ipaddress.ip_address(host).is_loopback][:_MAX_ADDRESSES] or ranked
    info = AsyncServiceInfo(service, f"{label}.{service}", own.port, server=f"{label}.local.", parsed_addresses=hosts)
    if own.host == "::":
        version = IPVersion.All
    elif ":" in own.host:
        version = IPVersion.V6Only
    else:
        version = IPVersion.V4Only
    tasks = TaskGroup()

    async def join(name: str) -> None:
        found = AsyncServiceInfo(service, name)
        if await found.async_request(mdns.zeroconf, _RESOLVE_MS) and found.port:
            await dht.join(Address(host, found.port) for host in found.parsed_addresses(version)[:_MAX_ADDRESSES])

    def on_change(name: str, state_change: ServiceStateChange, **_: object) -> None:
        if state_change is not ServiceStateChange.Removed and name != info.name and len(tasks) < _MAX_JOINING:
            tasks.spawn(join(name))

    # Linux lets a socket join an IPv4 group on only 20 interfaces, so container bridges have to come last.
    async with AsyncZeroconf(InterfaceChoice.All if own.host == "::" else ranked, ip_version=version) as mdns:
        try:
            # The name is random, so the second of probing for a conflict is saved.
            tasks.add(asyncio.ensure_future(await mdns.async_register_service(info, cooperating_responders=True)))
            async with AsyncServiceBrowser(mdns.zeroconf, service, handlers=[on_change]):
                yield
        finally:
            await asyncio.gather(*tasks.cancel(), return_exceptions=True)
