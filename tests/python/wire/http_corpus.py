"""HTTP answers: whole ones that every parser reads, and hostile ones."""


def ok(fields: bytes, body: bytes = b"") -> bytes:
    """Return an answer with status 200 and these header lines, each of which ends its line itself."""
    return b"HTTP/1.1 200 OK\r\n" + fields + b"\r\n" + body


CHUNKED = b"Transfer-Encoding: chunked\r\n"

VALID = {
    "nginx": b"HTTP/1.1 200 OK\r\nServer: nginx/1.22.1\r\nDate: Mon, 01 Jan 2024 00:00:00 GMT\r\n"
    b"Content-Type: application/json\r\nContent-Length: 12\r\nConnection: keep-alive\r\n\r\n" + b'{"ok": true}',
    "uvicorn": b"HTTP/1.1 200 OK\r\ndate: Mon, 01 Jan 2024 00:00:00 GMT\r\nserver: uvicorn\r\ncontent-length: 2\r\n"
    b"content-type: application/json\r\n\r\n{}",
    "chunks": ok(CHUNKED, b"5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n"),
    "chunks with extensions": ok(CHUNKED, b'5;a=b\r\nhello\r\n1;c="d"\r\n!\r\n0\r\n\r\n'),
    "chunks with trailers": ok(CHUNKED, b"5\r\nhello\r\n0\r\nX-Sum: 1\r\nX-Other: 2\r\n\r\n"),
    "no chunks": ok(CHUNKED, b"0\r\n\r\n"),
    "upper case digits of a chunk": ok(b"transfer-encoding: Chunked\r\n", b"0A\r\n0123456789\r\n0\r\n\r\n"),
    "until the connection closes": ok(b"Content-Type: text/plain\r\n", b"all of it\r\n\r\n"),
    "HTTP/1.0": b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n{}",
    "HTTP/1.0 kept": b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\nConnection: keep-alive\r\n\r\n{}",
    "closing": ok(b"Connection: close\r\nContent-Length: 2\r\n", b"{}"),
    "closing among others": ok(b"Connection: x, Close\r\nContent-Length: 2\r\n", b"{}"),
    "empty": ok(b"Content-Length: 0\r\n"),
    "no content": b"HTTP/1.1 204 No Content\r\nX: y\r\n\r\n",
    "not modified": b'HTTP/1.1 304 Not Modified\r\nETag: "x"\r\n\r\n',
    "no reason": b"HTTP/1.1 404 \r\nContent-Length: 0\r\n\r\n",
    "server error": b"HTTP/1.1 503 Unavailable\r\nRetry-After: 1\r\nContent-Length: 4\r\n\r\nbusy",
    "continue first": b"HTTP/1.1 100 Continue\r\n\r\n" + ok(b"Content-Length: 2\r\n", b"{}"),
    "hints first": b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + ok(b"Content-Length: 2\r\n", b"{}"),
    "white space around values": ok(b"A: \t x \t\r\nContent-Length:2\t\r\nB:\r\n", b"{}"),
    "bytes beyond ASCII": ok(b"A: \xc3\xa4\xff\r\nContent-Length: 2\r\n", b"{}"),
    "strange names": ok(b"!#$%&'*+-.^_`|~: x\r\nContent-Length: 2\r\n", b"{}"),
    "repeated fields": ok(b"Set-Cookie: a=b\r\nSet-Cookie: c=d\r\nContent-Length: 2\r\n", b"{}"),
    "encoded content": ok(b"Content-Encoding: gzip\r\nContent-Length: 3\r\n", b"\x1f\x8b\x08"),
    "a redirect": b"HTTP/1.1 302 Found\r\nLocation: /x\r\nContent-Length: 0\r\n\r\n",
}

# What HEAD is answered with: everything but a body.
VALID_HEAD = {
    "length": ok(b"Content-Length: 12\r\n"),
    "chunked": ok(CHUNKED),
    "neither": ok(b"Content-Type: text/plain\r\n"),
}

# What aiohttp reads although RFC 9112 does not allow it to be sent, or few parsers have room for it (the last three).
_TWO = b"Content-Length: 2\r\n"
LENIENT = [
    *(line + _TWO + b"\r\n{}" for line in (b"HTTP/1.1 200\r\n", b"\r\n\nHTTP/1.1 200 OK\n", b"HTTP/2.0 200 \x01\r\n")),
    *(ok(field + _TWO, b"{}") for field in (b"A: b \r\n \t c\n\td\r\n", b"A:\r\n b\r\n", b"A: \x01\x7f\n")),
    b"HTTP/1.1 200 OK\nContent-Length: 2\n\n{}",
    ok(b"Transfer-Encoding: identity\r\n", b"{}"),
    ok(b"Content-Length: 00000000000000000000002\r\n", b"{}"),
    ok(CHUNKED + CHUNKED, b"2 \r\n{}\n00000000000000000000;a=\r\nX: y\n z\r\n\r\n"),
    b"HTTP/1.0 200 OK\r\n" + CHUNKED + b"\r\n2\t;a\r\n{}\r\n0\r\n\r\n",
    b"HTTP/1.1 100 Continue\r\nContent-Length: 0\r\n\r\n\r\n" + ok(_TWO, b"{}"),
    b"HTTP/1.1 102 Processing\r\n\r\n" * 500 + ok(_TWO, b"{}"),
    ok((b"A: " + b"x" * 8180 + b"\r\n") * 127 + _TWO, b"{}"),
    ok(CHUNKED, (b"1;chunk-signature=" + b"0" * 64 + b"\r\na\r\n") * 500 + b"0\r\n\r\n"),
]

HOSTILE = [
    b"",
    b"\r\n" + VALID["uvicorn"],
    b"HTTP/1.1 200 OK\n" + VALID["uvicorn"].partition(b"\r\n")[2],
    b"HTTP/1.1 200 OK\r\n\r\n".replace(b"\r", b""),
    b"HTTP/1.1 200\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.1  200 OK\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.1 2000 OK\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.1 020 OK\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.1 999 OK\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.1 600 OK\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.1 199 OK\r\nContent-Length: 0\r\n\r\n" + VALID["uvicorn"],
    b"HTTP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.2 200 OK\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/0.9 200 OK\r\nContent-Length: 0\r\n\r\n",
    b"http/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
    b"ICY 200 OK\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n",
    ok(b"Content-Length: 2\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"Content-Length: 2\r\nContent-Length: 3\r\n", b"{}x"),
    ok(b"Content-Length: 2, 2\r\n", b"{}"),
    ok(b"Content-Length: +2\r\n", b"{}"),
    ok(b"Content-Length: -2\r\n", b"{}"),
    ok(b"Content-Length: 0x2\r\n", b"{}"),
    ok(b"Content-Length: 2 2\r\n", b"{}"),
    ok(b"Content-Length:\r\n", b"{}"),
    ok(b"Content-Length: 18446744073709551616\r\n", b"{}"),
    ok(b"Content-Length: 00000000000000000000002\r\n", b"{}"),
    ok(b"Content-Length: \xd9\xa2\r\n", b"{}"),
    ok(b"Content-Length: 2\r\n" + CHUNKED, b"2\r\n{}\r\n0\r\n\r\n"),
    ok(CHUNKED + b"Content-Length: 2\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    ok(CHUNKED + CHUNKED, b"2\r\n{}\r\n0\r\n\r\n"),
    ok(b"Transfer-Encoding: chunked, chunked\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    ok(b"Transfer-Encoding: gzip, chunked\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    ok(b"Transfer-Encoding: chunked, gzip\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    ok(b"Transfer-Encoding: identity\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"Transfer-Encoding: xchunked\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    ok(b"Transfer-Encoding:\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    ok(b"Transfer-Encoding: \x0bchunked\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    b"HTTP/1.0 200 OK\r\n" + CHUNKED + b"\r\n2\r\n{}\r\n0\r\n\r\n",
    ok(b"Transfer-Encoding: chunked\t\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    ok(b"Transfer-Encoding: chunked \r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    b"HTTP/1.0 100 Continue\r\n\r\n" + VALID["uvicorn"],
    b"HTTP/1.1 100 Continue\r\nConnection: close\r\n\r\n" + VALID["uvicorn"],
    b"HTTP/1.1 199 x\r\nContent-Length: 1000\r\n\r\n" + VALID["uvicorn"],
    b"HTTP/1.1 100 Continue\r\n" + CHUNKED + b"\r\n" + VALID["uvicorn"],
    ok(b"Content-Length : 2\r\n", b"{}"),
    ok(b" Content-Length: 2\r\n", b"{}"),
    ok(b"A: b\r\n c\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"A: b\r\n\tContent-Length: 3\r\nContent-Length: 2\r\n", b"{}x"),
    ok(b"A\r\nContent-Length: 2\r\n", b"{}"),
    ok(b": x\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"A B: x\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"Transfer-Encoding *: chunked\r\n", b"2\r\n{}\r\n0\r\n\r\n"),
    ok(b"A: x\rContent-Length: 3\r\nContent-Length: 2\r\n", b"{}x"),
    ok(b"A: x\0y\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"A: x\x7f\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"A\0: x\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"\xc3\xa4: x\r\nContent-Length: 2\r\n", b"{}"),
    ok(b"Content-Length: 2\n", b"{}"),
    ok(b"Content-Length: 5\r\n", b"{}"),
    ok(b"Connection: keep-alive\r\nConnection: close\r\nContent-Length: 2\r\n", b"{}"),
    ok(b'Connection: "close"\r\nContent-Length: 2\r\n', b"{}"),
    *(
        ok(CHUNKED, body)
        for body in [
            b"2\r\n{}\r\n0\r\n",
            b"2\r\n{}0\r\n\r\n",
            b"2\r\n{}\n0\r\n\r\n",
            b"2\n{}\r\n0\r\n\r\n",
            b"2\n\n{}\r\n0\r\n\r\n",
            b"2\r\n{}!\r\n0\r\n\r\n",
            b"0x2\r\n{}\r\n0\r\n\r\n",
            b"+2\r\n{}\r\n0\r\n\r\n",
            b"-2\r\n{}\r\n0\r\n\r\n",
            b" 2\r\n{}\r\n0\r\n\r\n",
            b"2 \r\n{}\r\n0\r\n\r\n",
            b"2 ;a\r\n{}\r\n0\r\n\r\n",
            b"2; a\r\n{}\r\n0\r\n\r\n",
            b"2;\r\n{}\r\n0\r\n\r\n",
            b"2;a=\r\n{}\r\n0\r\n\r\n",
            b"2;a\rb\r\n{}\r\n0\r\n\r\n",
            b"2;a\nb\r\n{}\r\n0\r\n\r\n",
            b'2;a="\n"\r\n{}\r\n0\r\n\r\n',
            b"2_0\r\n{}\r\n0\r\n\r\n",
            b"\r\n2\r\n{}\r\n0\r\n\r\n",
            b"00000000000000000002\r\n{}\r\n0\r\n\r\n",
            b"10000000000000002\r\n{}\r\n0\r\n\r\n",
            b"ffffffffffffffff\r\n{}\r\n0\r\n\r\n",
            b"2\r\n{}\r\n0\r\nX: y\n\r\n",
            b"2\r\n{}\r\n0\r\nX : y\r\n\r\n",
            b"2\r\n{}\r\n0\r\nX: y\r\n z\r\n\r\n",
            b"2\r\n{}\r\n0\r\nno colon\r\n\r\n",
            b"2\r\n{}\r\n0\r\nContent-Length: 5\r\n\r\n",
            b"2\r\n{}\r\n0\r\nTransfer-Encoding: gzip\r\n\r\n",
            b"2\r\n{}\r\n\r\n",
        ]
    ),
    *(
        line + fields + b"\r\n" + body
        for line in (b"HTTP/1.1 204 No Content\r\n", b"HTTP/1.1 304 Not Modified\r\n")
        for fields, body in [(b"Content-Length: 2\r\n", b"{}"), (CHUNKED, b"2\r\n{}\r\n0\r\n\r\n"), (b"", b"{}")]
    ),
]

# What mutations put into answers: pieces that mean something to some parser.
PIECES = [
    *(b"\r", b"\n", b"\r\n", b"\r\n\r\n", b"\n\n", b" ", b"\t", b":", b";", b",", b"=", b'"', b"\\", b"\0", b"\x0b"),
    *(b"\x7f", b"\xff", b"0", b"1", b"9", b"a", b"A", b"-", b"+", b"_", b"x", b"0\r\n\r\n", b"1\r\na\r\n", b"2", b"00"),
    *(b"chunked", b", chunked", b"identity", b"gzip", b"close", b"keep-alive", b"Connection: close\r\n"),
    *(b"Content-Length: 2\r\n", b"Content-Length: 0\r\n", CHUNKED, b"Upgrade: x\r\n", b"HTTP/1.1", b"HTTP/1.0", b"OK"),
    *(b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.1 101 x\r\n\r\n", b"204", b"304", b"100", b"101", b"199", b"X: y\r\n"),
]
