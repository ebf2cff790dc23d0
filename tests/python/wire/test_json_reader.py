"""The native JSON reader gives, for every text, what json.loads gives: the value, or the same error."""

import json
import random
import string
import sys
from collections.abc import Callable

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from json_texts import BYTE_PIECES, PIECES, VALUES, mutated, outcome, python_reads, same_types

from peercore._core import read_hop_message, read_json, read_json_body

GOOD = [
    *("null", "true", "false", "0", "-0", "7", "-12", "0.0", "-0.0", "0.5", "1e5", "1E+5", "1e-5", "NaN", "Infinity"),
    *(
        "-Infinity",
        '""',
        '"text"',
        "[]",
        "{}",
        "[ ]",
        "{ }",
        " \t\n\r[ 1 , 2 ]\r\n",
        '{"a": 1, "b": 2, "a": 3}',
        "[NaN]",
    ),
    *("1e400", "-1e400", "1e-400", "-1e-400", "5e-324", "1.7976931348623157e308", "0.1", "2.5e-308", "1e22", "1e23"),
    *("9223372036854775807", "9223372036854775808", "-9223372036854775808", "-9223372036854775809", "1" * 4300),
    *("123456789012345678", "1234567890123456789", "12345678901234567890", "9007199254740993.0", "0e99999999999999999"),
    *(r'"\"\\\/\b\f\n\r\t"', r'"\u0000"', r'"\ud83d\ude00"', r'"\ud800"', r'"\udc00\ud800"', r'"\ud83dA"', '"\x7f"'),
    *('"é"', '"東京"', '"\U0001f600"', '"é東\U0001f600"', r'{"é": 1, "\u00e9": 2}', '{"": 1}', '"' + "é" * 100 + '"'),
    *(
        json.dumps({"k" * size: size for size in range(70)}),
        json.dumps([[]] * 300),
        json.dumps({"x": {"x": {"x": []}}}),
    ),
]
BAD = [
    *("", " ", "nul", "tru", "True", "None", "-", "+1", "01", "-01", "1.", ".5", "1e", "1e+", "0x10", "1_000", "1 2"),
    *(
        "[",
        "]",
        "{",
        "}",
        "[1",
        "[1,",
        "[1,]",
        "[,]",
        "[1 2]",
        '{"a"',
        '{"a":',
        '{"a":1',
        '{"a":1,',
        '{"a":1,}',
        "{1:2}",
    ),
    *(
        '{"a" 1}',
        "{'a': 1}",
        '"',
        '"open',
        '"\\',
        '"\\"',
        r'"\x"',
        r'"\u12"',
        r'"\u12G4"',
        r'"\ud83d\u12"',
        '"\n"',
        '"\0"',
    ),
    *(
        "\ufeff{}",
        "[\x0b]",
        "\xa01",
        "nan",
        "inf",
        "-inf",
        "-NaN",
        "Inf",
        "١",
        "[1]]",
        "// no",
        "1" * 4301,
        '{"a": tru}',
    ),
    *('["é", x]', '["\U0001f600東", x]', "null\0", '\x0c"a"'),
]


@pytest.mark.integration
@pytest.mark.parametrize("text", [*GOOD, *BAD], ids=lambda text: ascii(text)[:40])
@pytest.mark.parametrize("form", [str.encode, str], ids=["bytes", "str"])
def test_every_kind_of_text(text: str, form: Callable[[str], bytes | str]) -> None:
    assert outcome(read_json, form(text)) == outcome(python_reads, form(text))


@pytest.mark.parametrize("text", GOOD, ids=lambda text: ascii(text)[:40])
def test_every_prefix_of_a_good_text(text: str) -> None:
    whole = text.encode()
    for size in range(min(len(whole), 400)):
        assert outcome(read_json, whole[:size]) == outcome(python_reads, whole[:size])


@pytest.mark.parametrize("bad", [b'"\xff"', b'"\xc3"', b'"\xed\xa0\x80"', b'"\xf0\x9f\x98"', b"\xff", b'["\xc0\x80"]'])
def test_invalid_utf8_says_where(bad: bytes) -> None:
    with pytest.raises(UnicodeDecodeError) as ours:
        read_json(b'["caf\xc3\xa9", ' + bad)
    with pytest.raises(UnicodeDecodeError) as theirs:
        python_reads(b'["caf\xc3\xa9", ' + bad)
    assert ours.value.args == theirs.value.args


def test_errors_count_characters_not_bytes() -> None:
    with pytest.raises(json.JSONDecodeError, match=r"line 2 column 6 \(char 13\)") as error:
        read_json('["東京都",\n "é" 1]'.encode())
    assert (error.value.pos, error.value.doc) == (13, '["東京都",\n "é" 1]')


@pytest.mark.parametrize("wrong", [None, 1, bytearray(b"1"), ["1"]])
def test_other_objects_are_refused(wrong: object) -> None:
    with pytest.raises(TypeError, match="JSON text must be bytes or str, not "):
        read_json(wrong)  # type: ignore[arg-type]


def test_a_str_with_lone_surrogates_is_read() -> None:
    assert read_json('"\ud800"') == "\ud800"


@pytest.mark.integration
@settings(max_examples=60)
@given(VALUES, st.booleans(), st.sampled_from([None, 0, "\t"]), st.booleans())
def test_what_dumps_writes_comes_back(value: object, ascii_only: bool, indent: int | str | None, tight: bool) -> None:
    separators = (",", ":") if tight else None
    text = json.dumps(value, ensure_ascii=ascii_only, indent=indent, separators=separators)
    whole = text.encode("utf-8", "surrogatepass")
    assert outcome(read_json, whole) == outcome(python_reads, whole)
    assert same_types(read_json(text), json.loads(text))


@settings(max_examples=60)
@given(st.binary(max_size=40) | st.lists(st.sampled_from(BYTE_PIECES), max_size=12).map(b"".join))
@example(b"\xef\xbb\xbf{}")
def test_arbitrary_bytes(text: bytes) -> None:
    assert outcome(read_json, text) == outcome(python_reads, text)


@settings(max_examples=60)
@given(st.floats(allow_nan=False) | st.floats(-1e9, 1e9), st.sampled_from([".17g", ".25f", ".3e", "r", ".16e", ".40e"]))
def test_floats_are_rounded_as_python_rounds_them(number: float, form: str) -> None:
    text = repr(number) if form == "r" else format(number, form)
    if "inf" not in text:
        assert outcome(read_json, text) == outcome(python_reads, text)


def check_decimals(seed: int, count: int) -> None:
    source = random.Random(seed)
    for _ in range(count):
        digits = source.randrange(10 ** source.randint(14, 21))
        places = source.randrange(4)
        tie = (2 * source.randrange(2**52, 2**53) + 1) * 5**places  # times 10**-places, halfway between two doubles
        near_tie = f"{tie + source.choice([-1, 0, 1])}e-{places}"
        text = f"[{digits}e-{source.randrange(32)}, -0.{'0' * source.randrange(12)}{digits}, {near_tie}]"
        assert repr(read_json(text)) == repr(json.loads(text)), text


def test_decimals_with_many_digits() -> None:
    check_decimals(seed=1, count=5_000)


@pytest.mark.soak
def test_many_decimals_with_many_digits() -> None:
    check_decimals(seed=2, count=300_000)


def check_mutated(seed: int, count: int) -> None:
    source = random.Random(seed)
    for number in range(count):
        text = mutated(source)
        assert outcome(read_json, text) == outcome(python_reads, text), f"text {number} of seed {seed}: {text!r}"


def test_mutated_texts() -> None:
    check_mutated(seed=1, count=5_000)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 12))
def test_many_mutated_texts(seed: int) -> None:
    check_mutated(seed, count=30_000)


def test_every_piece_in_every_place() -> None:
    whole = '[{"k": "v\\u00e9", "东": [1.5, -2e3, null]}, true]'.encode()
    for place in range(len(whole) + 1):
        for piece in (*PIECES, ""):
            for cut in (0, 1):
                text = whole[:place] + piece.encode() + whole[place + cut :]
                assert outcome(read_json, text) == outcome(python_reads, text)


@pytest.mark.parametrize("depth", [199, 200, 201, 500])
@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ('{"a":', "}")])
def test_nesting(depth: int, opening: str, closing: str) -> None:
    text = opening * depth + "1" + closing * depth
    assert read_json(text.encode()) == json.loads(text)


@pytest.mark.parametrize("opening", ["[", '{"a":', '[{"b":'])
def test_nesting_beyond_pythons_limit(opening: str) -> None:
    deep = opening * (100 * sys.getrecursionlimit())
    with pytest.raises(RecursionError):
        read_json(deep.encode())


def test_keys_that_share_a_place_in_the_table() -> None:
    keys = ["".join(letters) for letters in zip(string.ascii_letters * 400, string.digits * 2080, strict=True)]
    texts = [json.dumps({key + str(number): number}) for number, key in enumerate(keys)]
    for _ in range(2):
        for text in texts:
            assert read_json(text.encode()) == json.loads(text)


def aiohttp_reads(body: bytes) -> object:
    """Read as `ClientResponse.json` of aiohttp 3.14 does, for a body in UTF-8."""
    stripped = body.strip()
    return python_reads(stripped) if stripped else None


@pytest.mark.integration
@pytest.mark.parametrize(
    "inside", ["", "{}", '[1, "é"]', "oops", "[1,]", '"a\x0b"', "\ufeff1", "\xa0", "\x1c1", "\x851"]
)
@pytest.mark.parametrize("before", ["", " ", "\x0c\n", " \t\n\r\x0b\x0c"])
@pytest.mark.parametrize("after", ["", "\n", "\x0c", "\x0b \r"])
def test_a_body_is_read_as_aiohttp_reads_it(inside: str, before: str, after: str) -> None:
    body = (before + inside + after).encode()
    assert outcome(read_json_body, body) == outcome(aiohttp_reads, body)
    assert outcome(read_json_body, memoryview(body)) == outcome(aiohttp_reads, body)


def test_a_body_is_bytes() -> None:
    with pytest.raises(TypeError, match="bytes-like"):
        read_json_body("{}")  # type: ignore[arg-type]


def test_a_replaced_reader_of_pythons_is_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json, "loads", lambda text: ("asked", text))
    assert read_json(b"oops") == ("asked", "oops")


def hop_message(text: bytes) -> object:
    """Read a message whose payload is left as it came, and then the payload."""
    data = read_hop_message(text)
    if isinstance(data, dict) and isinstance(data.get("payload"), bytes):
        data["payload"] = read_json_body(data["payload"])
    return data


@pytest.mark.integration
@pytest.mark.parametrize(
    "form", [b'{"n": {"payload": 0}, "payload": %s, "z": 1}', b'{"payload": 1, "payload" : %s }', b"%s"]
)
def test_a_payload_that_is_left_as_it_came_is_checked_as_strictly(form: bytes) -> None:
    choices = random.Random(7)
    for value in [*(text.encode() for text in GOOD + BAD), *(mutated(choices) for _ in range(3000))]:
        text = form % value
        assert outcome(hop_message, text) == outcome(read_json_body, text), text
    assert read_hop_message(b'{"payload":  [1 , "a"] }') == {"payload": b'[1 , "a"]'}
