"""Make session.vectors from docs/internals/formats/wire_format.md alone: a second implementation of the records."""

import subprocess
from pathlib import Path

SMALL_WINDOW, LARGE_WINDOW = 1 << 20, 1 << 16
NOBODY, A, B = bytes(16), bytes([0xAA] * 16), bytes([0xBB] * 16)


def number(value: int) -> bytes:
    """Return a number as the wire has it."""
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*out, value])


def sized(data: bytes) -> bytes:
    """Return bytes with their size in front."""
    return number(len(data)) + data


def message(kind: int, request: int | None, name: str, payload: bytes, unpacked: int | None = None) -> bytes:
    """Return a message as it stands in its lane."""
    head = bytes([kind | (0 if unpacked is None else 4)])
    head += b"" if request is None else number(request)
    head += bytes([len(name)]) + name.encode()
    head += b"" if unpacked is None else number(unpacked)
    return sized(head + payload)


def greeting(session: bytes, known: bytes, turn: int, sent: int = 0, received: int = 0) -> bytes:
    """Return a greeting; `sent` and `received` are of the lane for small messages, all of them taken."""
    small = number(sent) + number(received) + number(received) + number(SMALL_WINDOW)
    windows = [LARGE_WINDOW, LARGE_WINDOW, *[SMALL_WINDOW, LARGE_WINDOW] * 4]  # of the lanes 1 to 10
    others = b"".join(3 * number(0) + number(window) for window in windows)
    return b"\x01" + sized(session + known + number(turn) + small + others)


def data(content: bytes) -> bytes:
    """Return a frame with a piece of the lane for small messages."""
    return b"\x10" + sized(content)


def report(taken: int) -> bytes:
    """Return the frame that says so many bytes of that lane were taken, and as many more may come."""
    return b"\x18" + number(taken) + number(taken)


def main() -> None:
    """Write the file."""
    hello = message(0, None, "hi", b"there")
    request = message(1, 7, "sum", b"\x82\x01\x02")
    reply = message(2, 7, "", b"\x03")
    text = b'{"agent": "a", "status": "online"}' * 8
    packed = subprocess.run(["zstd", "-19", "-c"], input=text, capture_output=True, check=True).stdout
    first = [
        ("a", greeting(A, NOBODY, 1)),
        ("b", greeting(B, A, 1) + data(hello)),
        ("a", report(len(hello)) + data(request)),
        ("b", report(len(request)) + data(reply)),
        ("a", b"\x02\x01" + report(len(reply))),
        ("b", b"\x0b\x01\x00"),
        ("a", b"\x05\x00\x06"),
        ("b", b"\x06"),
    ]
    from_a, from_b = len(request), len(hello) + len(reply)
    second = [("a", greeting(A, B, 2, from_a, from_b)), ("b", greeting(B, A, 2, from_b, from_a))]
    third = [("message", message(0, None, "list", packed, len(text))), ("payload", text)]
    lines = ["# What the records of two nodes hold (README.md). Hexadecimal digits."]
    for title, block in (("A conversation", first), ("The next link", second), ("A compressed payload", third)):
        lines += ["", f"# {title}", *(f"{name} {content.hex()}" for name, content in block)]
    Path(__file__).with_name("session.vectors").write_text("\n".join(lines) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
