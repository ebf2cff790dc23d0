"""`Mesh`, the object through which an application takes part in a mesh.

A member consists of many parts, such as mail, spaces and tasks, that share one `Node` and must start and stop in order.
`Mesh` validates the options, builds the parts, and presents them as one API. Most of its methods delegate to a part.

The base class `Participant` has what the command line needs too: `start`, `stop`, joining, calls and invitations.
`Mesh` overrides some of its steps in order to listen for connections, create a new mesh, and shut down gracefully.
"""

from __future__ import annotations

import asyncio
import copy
import os
import re
import socket
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from datetime import timedelta
from functools import cached_property
from typing import TYPE_CHECKING, Any, Unpack, overload

from peercore import cbor
from peercore.agents.slots import MAX_CALLS
from peercore.base.monitored import monitored
from peercore.base.options import check_int, check_seconds, check_text, read_flag
from peercore.base.task_group import TaskGroup
from peercore.base.url import parse_url, scheme_of
from peercore.groups import Groups
from peercore.mailbox.server import DEFAULT_MAX_MESSAGES
from peercore.mesh.coupling import Coupling
from peercore.mesh.door import Door
from peercore.mesh.folder import Folder
from peercore.mesh.gateway.backend import Backend
from peercore.mesh.gateway.gateways import Gateways
from peercore.mesh.gateway.overview import Overview
from peercore.mesh.gateway.stuck_work import StuckWork
from peercore.mesh.groups import MeshGroups
from peercore.mesh.hubs import Hubs
from peercore.mesh.mail import Mail
from peercore.mesh.mail.dead_letters import DeadLetter
from peercore.mesh.mail.retries import DEFAULT_RETRY_DELAY_S
from peercore.mesh.member_list import PRESENCE, Member, logger
from peercore.mesh.participant import Participant
from peercore.mesh.servers.servers import Servers
from peercore.mesh.shutdown import Shutdown
from peercore.mesh.spaces.commands import CommandServer
from peercore.mesh.spaces.space import DEFAULT_QUOTA, Space, Spaces
from peercore.mesh.statements import Admission
from peercore.mesh.tasks import base_task
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.tasks import Tasks
from peercore.mesh.ticket import Contacts, Ticket
from peercore.mesh.topics import MeshTopics
from peercore.mesh.visitors import Visitors
from peercore.mesh.wake.sleeper import Sleeper
from peercore.mesh.wake.subscription import read_origins
from peercore.mesh.wake.waker import Waker
from peercore.node.arguments import check_handler, check_ported, read_addresses
from peercore.node.connector import Allow
from peercore.node.errors import UnknownPeer
from peercore.node.handlers import Handler
from peercore.node.options import NodeKeywords
from peercore.node.protocol import Protocol
from peercore.outbox.sender import call_hook
from peercore.topics import Topics
from peercore.transports.addresses import is_wildcard, public_form

if TYPE_CHECKING:  # these need extras
    from a2a.client import ClientConfig, ClientFactory
    from a2a.types import AgentCard

    from peercore.mesh.gateway.app import Gateway
    from peercore.mesh.gateway.catalog import Catalog


_MAX_DESCRIPTION_BYTES = 4096
"""The limit for the encoded region and labels, and separately for the presence. Every member receives both."""
_ADDRESS_WITH_PORT = re.compile(r"(?P<prefix>[\w+.-]+://[^/]*:)(?P<port>\d+)(?P<path>/.*|)")
_SCHEMES_WITH_LOCAL_PORT = ("tcp", "tls", "quic", "ws", "wss")
"""With any other scheme, a port other than 0 may belong to a message broker instead of this member."""

# How many addresses of each family `_ipv4_first` puts at the front. A ticket keeps only a member's first eight.
_MAX_LEADING_IPV4 = 4
_MAX_LEADING_IPV6 = 2


class _DefaultListen(str):
    """Marks the default of ``listen``, which includes IPv6. The same string from a caller means IPv4 only."""


_DEFAULT_LISTEN = _DefaultListen("tcp://0.0.0.0:0")


@monitored
class Mesh(Participant):
    """One member of a mesh, which is a team of processes that know each other by name.

    Use it with ``async with``, or call `start` and `stop`. Only members get a link to it. docs/mesh/tutorial.md
    shows how to use it.

    Parameters
    ----------
    folder
        The state directory, which holds this member's key and all its data. Only one `Mesh` can use it at a time. With
        None, the member is ephemeral and keeps nothing on disk.
    create
        Create a new mesh. It is ignored once `folder` belongs to a mesh.
    join
        A ticket from `invite`, with which this member joins a mesh. Once `folder` belongs to that mesh, the ticket
        only supplies addresses of other members.
    name
        This member's name, if `folder` is new and the ticket sets no name. The default is the machine's name.
    listen
        The address or addresses to listen on, as for a `Node`. By default the member listens on all interfaces, also on
        IPv6 where that exists. With None, the member only dials. By default, or if the first address has port 0,
        the member takes the port that it had last time. With the ``quic`` extra, the member also listens on QUIC at the
        port of each TCP address, unless you list a QUIC address yourself.
    advertise
        Addresses at which others reach this member from outside, such as a port that Docker publishes.
    hub
        Make this member a hub. A hub relays links to members that cannot be dialled, stores messages for offline
        members, and redeems tickets that have unlimited uses.
    region
        The name of this member's region. A call prefers providers in the caller's region.
    labels
        Facts by which others can choose this member, such as ``{"gpu": 2}``. The region and the labels together may
        take 4 KiB.
    space_quota
        How many bytes this member's spaces may hold before its own writes are rejected.
    coupling_half_life
        The seconds in which the value of `coupling` falls to half.
    tasks_url
        The URL of a PostgreSQL database that keeps the jobs instead of the state directory. Members with the same URL
        share their jobs. `start` raises ValueError if the state directory still has unfinished jobs.
    wake
        A Web Push subscription that was made for `push_key`, in the form that a browser returns. Hubs push to it when a
        message waits for this member.
    push_origins
        The push services to which this hub may post, such as ``["https://ntfy.example"]``.
    grace
        The seconds that running calls, handlers and hooks get to finish during a graceful shutdown. They all share this
        period, in which the member accepts only callbacks from other members' agents. By default each kind gets a few
        seconds in turn. Tasks have the ``grace`` of `Tasks.serve`. A hub also waits this long for ephemeral members
        that are shutting down, or 40 s by default, so that it can store their last writes to spaces. Afterwards, a
        member waits up to this long, or 25 s by default, until a neighbour has the retained messages of topics.
    max_calls
        How many calls, and separately how many streams, one caller may run at this member. Further ones wait. The calls
        that agents make are counted separately from the calls that they serve.
    max_backlog
        How many undelivered messages this member holds for one receiver, as their sender or as a hub.
    **options
        Further options for the `Node`. Its ``allow`` option is not accepted.

    Attributes
    ----------
    members
        A read-only mapping from each name to its `Member`, this member included. A peer id works as a key too.
    tasks
        The `Tasks` object, which submits and serves tasks.
    topics
        The `Topics` object, which publishes and subscribes.
    groups
        The `Groups` object, which creates and joins groups.
    node
        The `Node` on which this member runs.
    has_founded
        Whether this object created the mesh when it started.

    Raises
    ------
    InvalidTicket
        The ticket is damaged.
    TypeError, ValueError, OSError
        An argument is invalid, or the state directory belongs to no mesh or cannot be created.

    Examples
    --------
    Each member usually has its own process. Here Bob joins Alice and calls her agent in a single program.

    .. code-block:: python

        import asyncio

        from peercore import Mesh

        async def add(method, params):
            return sum(params)

        async def main() -> None:
            async with Mesh("state/alice", create=True, listen="tcp://127.0.0.1:0") as alice:
                alice.register_agent("calculator", add)
                async with Mesh(None, join=await alice.invite("bob"), listen=None) as bob:
                    print(await bob.call("calculator", "add", [1, 2]))  # 3

        asyncio.run(main())
    """

    tasks: Tasks
    topics: Topics
    groups: Groups
    hubs: Hubs
    mail: Mail
    has_founded: bool = False

    def __init__(
        self,
        /,
        folder: str | os.PathLike[str] | None,
        *,
        create: bool = False,
        join: str | None = None,
        name: str | None = None,
        listen: str | Iterable[str] | None = _DEFAULT_LISTEN,
        advertise: str | Iterable[str] | None = None,
        hub: bool = False,
        region: str | None = None,
        labels: Mapping[str, Any] | None = None,
        space_quota: int = DEFAULT_QUOTA,
        coupling_half_life: float = 3600,
        tasks_url: str | None = None,
        wake: Mapping[str, Any] | None = None,
        push_origins: str | Iterable[str] | None = None,
        grace: float | None = None,
        max_calls: int = MAX_CALLS,
        max_backlog: int = DEFAULT_MAX_MESSAGES,
        **options: Unpack[NodeKeywords],
    ) -> None:
        _reject_unknown_options(options)
        self._may_create = read_flag("create", create)
        hub = read_flag("hub", hub)
        self._listen = [] if listen is None else read_addresses(listen)
        self._adds_ipv6 = isinstance(listen, _DefaultListen)
        self._advertise = _read_advertise(advertise)
        if not self._listen and (hub or self._advertise):
            role = "a hub" if hub else "a member with advertise="
            raise ValueError(f"{role} must listen, but listen is {listen}")
        # The node checks too, but only after the state directory has been created.
        check_ported(self._listen + self._advertise, options.get("stun"), options.get("turn"))

        ticket = None if join is None else Ticket.read(join)
        description = _read_description(region, labels)
        half_life = check_seconds("coupling_half_life", coupling_half_life, allow_infinite=True)
        origins = read_origins(push_origins)
        max_calls = check_int("max_calls", max_calls)
        max_backlog = check_int("max_backlog", max_backlog)
        self._grace = None if grace is None else check_seconds("grace", grace, allow_zero=True, allow_infinite=True)

        home = Folder(folder, may_be_new=self._may_create or ticket is not None)
        super().__init__(home, home.identity, ticket, name, dict(options))
        self._section = description  # published in this member's membership record
        self._membership.own_addresses = lambda: self.addresses

        # The door redeems the tickets of new members. Visitors are ephemeral members.
        self._door = Door(self.node, self._access, self.members, home, self._sync, hub)
        self.hubs = Hubs(self.node, self.members, hub)
        visitors = Visitors(self.node, self._roster, self.members, home)
        self.mail = Mail(self.node, self.members, self.hubs, home.part("mail"), hub, visitors, max_backlog)
        # Web Push has two sides: the waker sends pushes from a hub, and the sleeper subscribes to them.
        self._waker = Waker(self.node, self.mail, home.path and home.path / "wake.db", origins, hub)
        self._sleeper = Sleeper(self.node, self.mail, wake)
        self.topics = MeshTopics(self.node, self.members, self._grace)
        self.groups = MeshGroups(self.node, home.part("groups"), self.members, self.mail.find)
        self._spaces = Spaces(self.node, self.members, self._roster, home, space_quota)

        self._coupling = Coupling(self.node, self.members, home, half_life)
        self.agents.set_max_calls(max_calls)
        self.agents.set_coupling(self._coupling)
        self.mail.dispatcher.on_success = self._coupling.count

        def is_running() -> bool:
            return self.running

        def is_removed() -> bool:
            return self.is_removed

        self.tasks = Tasks(Host(self.node, self.members, is_running, is_removed, self), JobStore(home.path, tasks_url))
        self._overview = Overview(self.node, self.members, self.tasks, self._spaces)
        backend = Backend(
            self.node, self.members, self.agents, self.topics, self._overview, self.call, is_running, is_removed, self
        )
        self._stuck_work = StuckWork(self.node, self.members, self.mail, self.tasks)
        self._gateways = Gateways(backend, home.path)
        self._servers = Servers(self.agents, self.members)

        # `Participant` starts the parts in this order, and stops them in reverse.
        self._parts = [
            self._spaces,
            CommandServer(self.node, self.members, self._spaces),
            self._coupling,
            self.agents,
            visitors,
            self._door,
            self.hubs,
            self.topics,
            self.groups,
            self.mail,
            self._waker,
            self._sleeper,
            self._overview,
            self.tasks,
            self._stuck_work,
            self._gateways,
            self._servers,
        ]
        self._callbacks = TaskGroup()  # the `on_member` callbacks that are running
        self._presence: dict[str, Any] = {}

    @property
    def addresses(self) -> list[str]:
        """The addresses at which the other members are told to reach this member."""
        # QUIC goes last: tickets and peers keep only the first few addresses, and it mostly repeats the hosts of TCP.
        own = sorted(self._membership.advertised_addresses(), key=lambda each: each.startswith("quic:"))
        if self._adds_ipv6:
            own = _ipv4_first(own)
        return list(dict.fromkeys(self._advertise + own))

    @property
    def push_key(self) -> str:
        """The public key with which to make the Web Push subscription for ``wake=``, in base64url.

        A member with a state directory has the same key at every start.
        """
        return self._sleeper.public_key()

    # -- agents

    def register_agent(
        self,
        name: str,
        agent: Any,
        capabilities: Iterable[str] | None = None,
        *,
        allow: Allow = None,
        roots: bool = False,
    ) -> None:
        """Offer an agent to the members of the mesh. You can call this before or after the mesh starts.

        Parameters
        ----------
        name
            The agent's name. It must not contain ":" or "/", and must not be "node".
        agent
            An MCP server (``MCPServer``, ``Server`` or ``FastMCP``), the command of a stdio one as a list, an A2A
            ``DefaultRequestHandler``, a `Space`, or an async function of ``(method, params)``. The function returns the
            result or raises `RpcError`, or it yields items for `stream`. A space is offered as an MCP server.
        capabilities
            Further names by which callers find the agent. The names of its MCP tools count as capabilities too.
        allow
            The names or peer ids of the members that may call the agent, or a function of the caller's name. By default
            every member may call it. For a private space, the default is the space's members.
        roots
            Whether a caller's MCP roots reach the server. A file server serves those roots in place of the folders that
            it was given, so a caller could then read any file on this machine.

        Raises
        ------
        TypeError, ValueError
            The agent is of another kind, or the name is invalid or taken.
        """
        self.agents.register_agent(name, agent, capabilities, allow=allow, roots=roots)

    def unregister_agent(self, name: str) -> bool:
        """Withdraw an agent, and return whether it was registered. Its running calls get two seconds to finish."""
        return self.agents.unregister_agent(name)

    def list_agents(self) -> list[str]:
        """Return the names of this member's agents, in the order of their registration."""
        return self.agents.list_agents()

    async def find_agents(self, capability: str) -> list[str]:
        """Return the sorted targets (``"member:agent"``) of all agents with this capability or name.

        This member's own agents are included.
        """
        self.node._runtime.check_loop()
        return await self.agents.find_agents(capability)

    def mcp_transport(self, target: str | None = None) -> AbstractAsyncContextManager[tuple[Any, Any]]:
        """Return a transport with which ``mcp.Client`` opens one session with an agent, or with the whole mesh.

        The target is chosen as in `call`. Without one, the session has the tools, prompts and resources of all members.
        Entering the transport raises ``MCPError`` if the session cannot be opened.
        """
        return self._catalog.mcp_transport() if target is None else self.agents.mcp_transport(target)

    @cached_property
    def _catalog(self) -> Catalog:
        """The combined MCP catalog of all members. It is imported late because it needs the ``mcp`` extra."""
        from peercore.mesh.gateway.catalog import Catalog

        return Catalog(self.agents)

    async def a2a_card(self, target: str) -> AgentCard:
        """Return an A2A agent's card, whose interface is ``peercore://<member>/<agent>``.

        Raises
        ------
        A2AClientError
            The card could not be fetched.
        """
        self.node._runtime.check_loop()
        return await self.agents.a2a_card(target)

    def a2a_factory(self, config: ClientConfig | None = None) -> ClientFactory:
        """Return an A2A SDK client factory whose clients reach ``peercore://`` interfaces through this mesh."""
        return self.agents.a2a_factory(config)

    async def load_config(self, path: str | os.PathLike[str]) -> list[str]:
        """Serve the entries of an MCP client's configuration file as agents.

        While the mesh runs, it follows changes to the file.

        Returns
        -------
        list[str]
            The names of the file's agents. Each entry that is left out is logged with the cause.

        Raises
        ------
        OSError, ValueError
            The file cannot be read, or is malformed. No agent changes in that case.
        """
        self.node._runtime.check_loop()
        return await self._servers.load_config(path)

    def asgi_app(self, *, token: str | None = None, origins: str | Iterable[str] = ()) -> Gateway:
        """Return the gateway, an ASGI application that serves MCP, A2A, topics, metrics and the dashboard.

        The gateway's callers act as this member. The application must run on the mesh's event loop. If the mesh is not
        running yet, the ASGI lifespan starts and stops it. The gateway needs the ``gateway`` extra.

        Parameters
        ----------
        token
            The secret that callers send as ``Authorization: Bearer``. The default is the environment variable
            ``PEERCORE_HTTP_TOKEN``. Without it, the member generates a token and keeps it in its state directory.
        origins
            The web applications that may call the gateway, such as ``"https://app.example"``. The gateway also accepts
            their hosts in the ``Host`` header.

        Raises
        ------
        TypeError, ValueError, OSError
            An argument is invalid, or the token's file cannot be read or created.
        """
        return self._gateways.asgi_app(token=token, origins=origins)

    # -- messages and spaces

    async def send(self, name: str, message_type: str, payload: Any = None, *, wait: bool = True) -> None:
        """Send a message to a member. If the member is offline, the message waits for it.

        The call returns when the receiver's handler has run. Failing that, it returns when the message is on a hub's
        disk, or else on this member's disk. docs/mesh/messages.md has the details.

        Parameters
        ----------
        name
            The receiver's name or peer id.
        message_type
            The type that selects the receiver's handler.
        payload
            Any value that `peercore.cbor` encodes in less than 10 MiB.
        wait
            With False, the call returns as soon as the message is on this member's disk or a hub's. It waits for the
            handler only if neither can store the message.

        Raises
        ------
        UnknownPeer
            The mesh has no member of that name.
        NotAllowed
            This member was removed from the mesh.
        MailboxFull, MailboxError
            The message could not be stored, or the receiver has rejected it.
        MessageTooLarge, TypeError, ValueError
            The payload is too large, or cannot be encoded.
        ConnectionError
            This member is ephemeral, and neither the receiver nor a hub has confirmed the message. The message may
            still arrive. The error is also raised if ephemeral members share the name, and all of them have left.
        """
        await self.mail.send(name, message_type, payload, wait=wait)

    @overload
    def on[Function: Handler](
        self,
        message_type: str,
        handler: None = None,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Callable[[Function], Function]: ...

    @overload
    def on[Function: Handler](
        self,
        message_type: str,
        handler: Function,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Function: ...

    def on(
        self,
        message_type: str,
        handler: Handler | None = None,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Any:
        """Set the handler for messages of one type. Without a handler argument, this method returns a decorator.

        The handler may be synchronous or async, and receives a `MailMessage` whose ``sender`` is a member's name. The
        handler for the type ``"*"`` receives every type that has no handler of its own.

        A handler can raise `RetryLater` to postpone its message without using up a retry, or `DoNotRetry` to fail at
        once. A message that has finally failed is kept in `dead_letters`.

        Parameters
        ----------
        retries
            How many times a handler that raises is run again. The sender's later messages wait in the meantime. By
            default it is not run again.
        retry_delay
            The seconds before the first retry. The backoff is exponential, up to 300 s or `retry_delay` if that is
            larger.
        """
        return self.mail.on(message_type, handler, retries=retries, retry_delay=retry_delay)

    async def dead_letters(self) -> list[DeadLetter]:
        """Return the messages whose handlers have finally failed at this member, oldest first.

        Raises
        ------
        OSError
            The dead letters cannot be read.
        """
        return await self.mail.dead_letters()

    async def retrying(self) -> list[DeadLetter]:
        """Return the messages that this member is retrying or has postponed, each with its latest failure."""
        return await self.mail.retrying()

    async def replay(self, message_ids: Iterable[str] | None = None) -> int:
        """Pass dead letters to their handlers again, and return their number without waiting for the handlers.

        Each attempt runs in turn with its sender's other messages, which continue between the attempts. At most four
        run at once. A message's retry count is reset, and it stays stored until its handler succeeds.

        Parameters
        ----------
        message_ids
            The ids of the dead letters, or None for all. Unknown ids are ignored.

        Raises
        ------
        NotAllowed
            This member was removed from the mesh.
        OSError
            The request cannot be stored.
        """
        return await self.mail.replay(message_ids)

    async def discard(self, message_ids: Iterable[str]) -> int:
        """Delete the dead letters and `retrying` messages with these ids, and return their number.

        A message that is being retried is acknowledged, so its sender's later messages continue. An attempt that is
        running is not cancelled. Unknown ids are ignored.

        Raises
        ------
        OSError
            The dead letters cannot be deleted.
        """
        return await self.mail.discard(message_ids)

    async def space(self, name: str, *, members: Iterable[str] | None = None, keep: float | None = None) -> Space:
        """Open a space. From then on, this member keeps a replica of the space and serves it to the others.

        A new replica starts empty and fills in the background. `Space.sync` waits until it is filled.

        Parameters
        ----------
        name
            The space's name.
        members
            The names of the members of a private space, in any order. This member is always included. The same name
            with other members is a different space.
        keep
            This member prunes each event that it has held for this many seconds. The setting is persistent, and
            `math.inf` turns pruning off.

        Raises
        ------
        TypeError, ValueError
            An argument is invalid, or this member already holds 4,096 spaces.
        OSError
            The state directory cannot be used.
        NodeClosed
            The mesh is not running.
        """
        self.node._runtime.check_loop()
        return await self._spaces.open(name, members=members, keep=keep)

    # -- this member and the others

    async def catch_up(self, timeout: float = 30.0) -> None:
        """Wait until this member is up to date, so that the program can go to sleep.

        The call returns when the hubs have this member's push subscription, the messages that wait at the hubs are
        handled, and the spaces are synchronized. It does not wait for messages that have no handler.

        Raises
        ------
        TimeoutError
            No hub has responded within `timeout` seconds, or the other steps have taken longer. The message says which.
        NotAllowed
            This member was removed, or every hub has rejected the subscription. In the second case the other steps are
            done.
        OSError
            A space could not be synchronized, as in `Space.sync`.
        """
        self.node._runtime.check_loop()
        self._check_running()
        await self._sleeper.catch_up(check_seconds("timeout", timeout, allow_infinite=True), self._spaces.sync)

    def on_member[Callback: Callable[[Member], object]](self, callback: Callback) -> Callback:
        """Add a callback that receives a copy of a `Member` whenever that member changes.

        The callback may be synchronous or async. This method also works as a decorator.
        """

        async def call(member: Member) -> None:
            await self._gate.until_parts_work()
            if self._gate.is_closed:
                return
            if error := await call_hook(callback, member):
                logger.error("An on_member callback failed", exc_info=error)

        def call_soon(member: Member) -> None:
            # While the address book starts, it loads the members that it has saved. Those are not changes.
            if self._address_book.running and self._gate.accepts_work:
                self._callbacks.keep(self._guard.spawn(call(copy.copy(member))))

        check_handler(callback)
        self.members.watch(call_soon)
        return callback

    async def set_presence(self, /, **fields: Any) -> None:
        """Update the fields that other members read as this member's ``presence``. The value None removes a field.

        Raises
        ------
        TypeError, ValueError
            `peercore.cbor` cannot encode a value, or all fields together take more than 4 KiB. No field changes in that
            case.
        """
        self.node._runtime.check_loop()
        self._check_running()
        merged = {key: value for key, value in (self._presence | fields).items() if value is not None}
        presence = _bounded_copy("the fields of presence", merged)

        self._membership.set_section(PRESENCE, presence)
        self._presence = presence
        self._membership.announce()
        self.members.refresh(self._own_id)
        await asyncio.sleep(0)  # otherwise a caller that updates in a loop would starve the event loop

    def coupling(self, name: str) -> float:
        """Return how much this member has lately worked with the named member, from 0 to 1.

        Each successful call or message between the two members raises the value, and time lowers it.

        Raises
        ------
        UnknownPeer
            The mesh has no member of that name.
        """
        self._check_running()
        check_text(name=name)
        if name not in self.members:
            raise UnknownPeer(f"the mesh has no member {name!r:.70}")
        return self._coupling.of(self.members[name].peer_id)

    def get_stats(self) -> dict[str, int]:
        """Return the counters and gauges of all parts. A key begins with its part's name, as in ``members_alive``."""
        self._check_running()
        statuses = Counter(dict.fromkeys(("alive", "suspect", "dead", "left"), 0))
        statuses.update(member.status for name in self.members if (member := self.members.get(name)))

        parts = {
            "agents": self.agents.get_stats(),
            "topics": self.topics.get_stats(),
            "groups": self.groups.get_stats(),
            "mail": self.mail.get_stats(),
            "hubs": self.hubs.get_stats(),
            "members": {**self._membership.get_stats(), **statuses},
            "door": self._door.get_stats(),
            "spaces": self._spaces.get_stats(),
            "wake": self._waker.get_stats(),
            "tasks": self.tasks.get_stats(),
        }
        return {f"{part}_{key}": value for part, stats in parts.items() for key, value in stats.items()}

    # -- steps of `Participant.start`

    async def _start_node(self, settings: dict[str, Any]) -> None:
        """Start listening. If any port will do, try the port of the previous start first.

        Tickets and other members still have that port. `settings` holds what the state directory has saved.
        """
        if base_task.is_child_importing:
            raise RuntimeError(
                'a child process (processes=True) is importing this module: start the mesh only in "__main__"'
            )

        first = _ADDRESS_WITH_PORT.fullmatch(self._listen[0]) if self._listen else None
        saved_port = settings.get("port")
        if first and first["port"] == "0" and saved_port:
            previous_address = f"{first['prefix']}{saved_port}{first['path']}"
            try:
                return await self._listen_at([previous_address, *self._listen[1:]])
            except OSError as error:
                logger.warning(
                    "This member is moving to another port, so the address in its outstanding tickets no longer "
                    "works: %s",
                    error,
                )
        await self._listen_at(self._listen)

        has_local_port = first and (first["port"] == "0" or scheme_of(first["prefix"]) in _SCHEMES_WITH_LOCAL_PORT)
        if has_local_port:
            bound = _ADDRESS_WITH_PORT.fullmatch(self.node.addresses[0])
            if bound and int(bound["port"]) != saved_port:
                with suppress(OSError):  # a full disk must not keep a member from starting
                    await self._folder.set(port=int(bound["port"]))

    async def _listen_at(self, addresses: list[str]) -> None:
        """Start the node on these addresses. With the default ``listen``, add IPv6 where the host allows it."""
        if self._adds_ipv6 and _has_dual_stack():
            with suppress(OSError):  # the port may be free for IPv4 alone
                return await self._listen_only_at([addresses[0].replace("0.0.0.0", "[::]")])

        await self._listen_only_at(addresses)
        if self._adds_ipv6:
            # A second listener on the same port works on hosts where [::] does not accept IPv4.
            with suppress(OSError):
                async with Protocol(self.node) as protocol:
                    protocol.add_listener(self.node.addresses[0].replace("0.0.0.0", "[::]"))

    async def _listen_only_at(self, addresses: list[str]) -> None:
        """Start the node without adding IPv6. QUIC accompanies TCP unless a QUIC address is listed."""
        schemes = set(map(scheme_of, addresses))
        self._door.set_listen(addresses, with_quic="tcp" in schemes and "quic" not in schemes)
        await self.node.start()

    async def _settle(self) -> None:
        """Initialize a new state directory: create a mesh if ``create=`` was given, or else join one."""
        if not self._may_create:
            return await super()._settle()
        if self._ticket is not None:
            raise ValueError("a new member either creates a mesh or joins one: give create= or a ticket, not both")
        await self._folder.settle([Admission.found(self.node.identity, self._wanted_name)])
        self.has_founded = True

    async def _meet(self, hints: Contacts, timeout: float) -> None:
        """Search for the other members, and then wait for the first attempts to connect to the hubs."""
        await super()._meet(hints, timeout)
        self._door.has_searched.set()  # the door waits for this before it redeems a ticket
        await self.hubs.first_attempts()

    # -- steps of `Participant.stop`

    async def _end_user_code(self) -> None:
        """Let the application's tasks, calls and handlers finish while all parts still work."""
        if self.node._runtime.has_outlived_its_loop():  # nothing can finish on a closed event loop
            return await super()._end_user_code()
        shutdown = Shutdown(
            gate=self._gate,
            grace=self._grace,
            agents=self.agents.host,
            gateways=self._gateways,
            groups=self.groups,
            mail=self.mail,
            member_callbacks=self._callbacks,
            servers=self._servers,
            spaces=self._spaces,
            tasks=self.tasks,
            topics=self.topics,
        )
        await shutdown.run()

    def __repr__(self) -> str:
        return f"<Mesh {self.name}, one of {len(self.members)}>" if self.running else "<Mesh, not running>"


def _reject_unknown_options(names: Iterable[str]) -> None:
    """Raise a TypeError that names `Mesh`. Python's own would name `Node`, which the caller has never used."""
    for name in names:
        # `Participant` rejects ``allow`` with advice on what to use instead.
        if name not in NodeKeywords.__optional_keys__ and name != "allow":
            raise TypeError(f"Mesh() got an unexpected keyword argument {name!r}")


def _has_dual_stack() -> bool:
    """Return whether the host has IPv6, and a listener on [::] takes IPv4 too."""
    with suppress(OSError), socket.socket(socket.AF_INET6) as probe:
        return not probe.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    return False


def _ipv4_first(addresses: list[str]) -> list[str]:
    """Order the addresses so that the first few include both IPv4 and IPv6.

    A host often has many temporary IPv6 addresses, which would crowd IPv4 out of a ticket. ``::1`` is dropped, because
    it adds nothing to the IPv4 loopback address.
    """
    ipv6 = [each for each in addresses if each.startswith(("tcp://[", "quic://["))]
    others = [each for each in addresses if each not in ipv6]
    ipv6 = [each for each in ipv6 if "://[::1]:" not in each]
    leading_ipv6 = [each for each in ipv6 if each.startswith("tcp:")][:_MAX_LEADING_IPV6]
    remaining_ipv6 = [each for each in ipv6 if each not in leading_ipv6]

    # The leading IPv6 addresses also go before the loopback address, which is the last TCP address.
    position = 0
    for address in others[:_MAX_LEADING_IPV4]:
        if address.startswith("tcp://127."):
            break
        position += 1
    return [*others[:position], *leading_ipv6, *others[position:], *remaining_ipv6]


def _read_advertise(given: str | Iterable[str] | None) -> list[str]:
    """Validate the ``advertise`` option, and return its addresses in the form that other members get."""
    addresses = [] if given is None else [public_form(each) for each in read_addresses(given)]
    for address in addresses:
        if not _is_dialable(address):
            raise ValueError(
                f'advertise needs an address that others can dial, such as "tcp://host:7400", not {address!r}'
            )
    return addresses


def _is_dialable(address: str) -> bool:
    """Return whether an address names a specific host, and also a port if its scheme needs one."""
    try:
        url = parse_url(address)
        if not url.host or is_wildcard(address):
            return False
        return bool(url.port) or url.scheme not in ("tcp", "tls", "quic", "http")
    except ValueError:
        return False


def _read_description(region: object, labels: object) -> dict[str, Any]:
    """Validate the ``region`` and ``labels`` options, and return them as fields of the membership record."""
    if not isinstance(region, str | None):
        raise TypeError(f"region must be a str, not {type(region).__name__}")
    labels = {} if labels is None else labels
    if not isinstance(labels, Mapping) or not all(isinstance(key, str) for key in labels):
        raise TypeError(f'labels must be a dict with string keys, such as {{"gpu": 2}}, not {labels!r:.100}')
    return _bounded_copy("region and labels", {"region": region, "labels": dict(labels)})


def _bounded_copy(what: str, fields: dict[str, Any]) -> dict[str, Any]:
    """Check the encoded size, and return a copy as other members will decode it. `what` names it in the error."""
    encoded = cbor.encode(fields)
    if len(encoded) > _MAX_DESCRIPTION_BYTES:
        raise ValueError(f"{what} take {len(encoded)} bytes, and the limit is {_MAX_DESCRIPTION_BYTES}")
    return dict(cbor.decode(encoded))
