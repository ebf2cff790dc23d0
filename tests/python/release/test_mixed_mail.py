"""Mail between the last release and this one, in a mesh and through a mailbox."""

import pytest

from tests.python.release.team import MIXED

pytestmark = pytest.mark.released

# A mailbox is for plain nodes, so each process gets one beside its member.
MAILBOX = """
import asyncio

from peercore import Identity, Node
from peercore.mailbox import Mailbox, MailboxClient
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

node = Node(Identity.create(), "tcp://127.0.0.1:0")

async def open_mailbox(path, client_id):
    await node.start()
    await Mailbox(node, PersistentOfflineQueue(path), allow=[client_id]).__aenter__()
    return node.peer_id, node.addresses[0]

async def send_to_self(mailbox_id, address):
    received = asyncio.Queue()
    node.on("note", lambda message: received.put_nowait(message.payload))
    node.add_peer(mailbox_id, address)
    async with node, MailboxClient(node, mailbox_id) as client:
        await client.send(node.peer_id, "note", "hello")
        return await received.get()
"""


@pytest.mark.parametrize(("sending", "receiving"), MIXED)
async def test_a_skipped_message_arrives_once_the_other_release_has_a_handler(team, sending, receiving):
    sender = await team.start(sending, "sender", create=True)
    receiver = await team.join(receiving, "receiver", sender)
    await sender.sees("sender", "receiver")
    await sender.ask("mesh.send('receiver', 'late', 7)")
    await receiver.until("mesh.mail.get_stats()['unhandled'] > 0")
    await receiver.ask("mesh.on('late', lambda message: load.note('got', 'mail', message.sender, message.payload))")
    await team.has_got("receiver", "mail", "sender", [7])


@pytest.mark.parametrize(("serving", "using"), MIXED)
async def test_a_client_registers_at_the_mailbox_of_the_other_release(team, serving, using):
    server = await team.start(serving, "server", create=True)
    client = await team.start(using, "client", create=True)
    for member in (server, client):
        await member.ask(f"exec({MAILBOX!r})")
    client_id = await client.ask("node.peer_id")
    contact = await server.ask(f"open_mailbox({str(team.root / 'mailbox.db')!r}, {client_id!r})")
    assert await client.ask(f"send_to_self(*{contact})") == "hello"
