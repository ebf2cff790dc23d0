"""Strings in any script are read and written as Python's json module does it, with and without vector instructions."""

import json
import random
from collections.abc import Iterator

import pytest
from json_texts import outcome

from benchmarks.real_payloads.payloads import KINDS
from peercore._core import json_body, read_json, use_json_vectors, utf8_json_body

ALPHABETS = [
    "abcdefu 019/~",
    "абвгдяЁ ",
    "東京语言，。",
    "é\x80\xff ",
    '"\\\n\t\x00\x1f\x7f',
    "\u07ff\u0800\ud7ff\ue000\ufffe\uffff",
    "\U00010000\U0001f600\U0010ffff",
    "\ud800\udbff\udc00\udfff",
]
DAMAGE = [
    *(b"", b'"', b"\\", b"\\\\", b"\\u", b"\\U0041", b"\\u00E9", b"\\ud83d", b"\\ude00", b"\n", b"\x00", b"\x7f"),
    *(
        b"/",
        b":",
        b"@",
        b"G",
        b"`",
        b"g",
        b"\x80",
        b"\xbf",
        b"\xc0\x80",
        b"\xc1\xbf",
        b"\xc2",
        b"\xdf\xbf",
        b"\xe1\x80",
    ),
    *(b"\xe0\x9f\xbf", b"\xed\xa0\x80", b"\xed\xbf\xbf", b"\xf0\x8f\xbf\xbf", b"\xf4\x90\x80\x80", b"\xff"),
]
PART = 4096  # longer strings are decoded in several parts


@pytest.fixture(autouse=True, params=["vectors", "portable"])
def path(request: pytest.FixtureRequest) -> Iterator[None]:
    wanted = request.param == "vectors"
    if use_json_vectors(wanted) != wanted:
        pytest.skip("this processor has no AVX2")
    yield
    use_json_vectors(True)


@pytest.fixture(autouse=True)
def without_fallback(monkeypatch: pytest.MonkeyPatch) -> None:
    """The native reader leaves only malformed text to json.loads. Its result would hide a valid text's rejection."""
    decode = json.JSONDecoder().decode

    def reject(text: str) -> None:
        decode(text)
        pytest.fail(f"not read natively: {text!r}")

    monkeypatch.setattr(json, "loads", reject)


def expected_value(text: bytes) -> object:
    return json.JSONDecoder().decode(text.decode())


def check_read(text: bytes) -> None:
    assert outcome(read_json, text) == outcome(expected_value, text), text


def check_value(value: object) -> None:
    for written, ensure_ascii in ((json_body(value), True), (utf8_json_body(value), False)):
        assert written == json.dumps(value, ensure_ascii=ensure_ascii).encode(errors="backslashreplace")
        # Equal strings also have the same width of characters.
        assert read_json(written) == read_json(written.decode()) == expected_value(written)


def random_text(source: random.Random) -> str:
    """Return runs of a few alphabets, as words and sentences are."""
    alphabets = source.sample(ALPHABETS, source.randint(1, 4))
    runs = (
        source.choices(source.choice(alphabets), k=source.choice([1, 2, 7, 40])) for _ in range(source.randrange(12))
    )
    return "".join(map("".join, runs))


def check_random_texts(seed: int, count: int) -> None:
    source = random.Random(seed)
    for _ in range(count):
        texts = [random_text(source), random_text(source)]
        check_value(texts)
        damaged = bytearray(source.choice([json_body, utf8_json_body])(texts))
        place = source.randrange(2, len(damaged))
        damaged[place : place + source.randrange(3)] = source.choice(DAMAGE)
        check_read(bytes(damaged))


def test_random_texts() -> None:
    check_random_texts(seed=1, count=2_000)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 6))
def test_many_random_texts(seed: int) -> None:
    check_random_texts(seed, count=50_000)


@pytest.mark.parametrize("letter", [b"x", "я".encode(), "東".encode(), b"\\u044f"])
def test_damage_at_every_place_of_a_block(letter: bytes) -> None:
    text = b'"\\n' + letter * (120 // len(letter)) + b'"'
    for place in range(3, 45):
        for damage in DAMAGE:
            check_read(text[:place] + damage + text[place:])
            check_read(text[:place] + damage + text[place + len(damage) :])


def test_every_character_of_the_basic_plane() -> None:
    for start in range(0, 0x10000, 0x400):
        check_value("".join(map(chr, range(start, start + 0x400))))


@pytest.mark.parametrize("letter", "x\né東\U0001f600")
def test_strings_that_end_or_widen_near_the_end_of_a_part(letter: str) -> None:
    for length in range(PART - 40, PART + 8):
        check_value(["\n" + letter * length + last for last in ("", "é", "\U0001f600")])
    check_read(b'"' + b"\\n" * 3 * PART + b'\\x"')


@pytest.mark.parametrize("kind", KINDS)
def test_what_agents_send(kind: str) -> None:
    check_value(KINDS[kind](100_000))
