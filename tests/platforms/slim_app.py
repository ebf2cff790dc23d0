"""The application in the slim image. It uses SQLite, libsodium, OpenSSL and zstd through peercore."""

import asyncio
import ctypes.util
import shutil

import peercore


async def main():
    assert ctypes.util.find_library("sodium") is None, "the final stage has more than a slim image"
    assert shutil.which("g++") is None

    peercore.install()
    from persistent_offline_queue import PersistentOfflineQueue

    async with PersistentOfflineQueue("queue.db") as queue:
        await queue.enqueue("alice", "bob", "task", {"n": 1})
        assert [message.payload for message in await queue.mark_peer_online("bob")] == [{"n": 1}]

    async with peercore.Node(peercore.Identity.create()) as client, peercore.Node(peercore.Identity.create()) as server:
        server.on("length", lambda message: len(message.payload))
        client.add_peer(server.peer_id, server.addresses[0])
        assert await client.request(server.peer_id, "length", "compressible" * 10_000) == 120_000
    print("peercore works in the slim image.")


asyncio.run(main())
