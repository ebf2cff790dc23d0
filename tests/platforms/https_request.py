"""``https_request.py CERTIFICATE KEY`` serves HTTPS on loopback, and requests a page with the pool's default trust."""

import asyncio
import ssl
import sys

from peercore.services.connection_pool import PooledConnectionManager


async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: close\r\n\r\nhello")
    writer.close()


async def main(certificate_file: str, key_file: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate_file, key_file)
    server = await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context)
    async with server, PooledConnectionManager() as pool:
        port = server.sockets[0].getsockname()[1]
        pool.register_peer("server", f"https://127.0.0.1:{port}", max_retries=0)
        assert await pool.get("server", "/") == "hello"


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
