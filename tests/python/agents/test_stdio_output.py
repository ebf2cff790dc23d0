"""A stdio server's bytes as messages, and the requests that they respond to."""

import json
import math
import random
from itertools import pairwise

import pytest

from peercore.agents import rpc
from peercore.agents.lines import LineDecoder, Output, is_response
from peercore.agents.pending import HOLD_BACK_S, PendingRequests

FAILURE = {"jsonrpc": "2.0", "id": None, "error": {"code": -32700, "message": "parse error"}}
SPLINTERS = [b"\xff", b"\xc3", b"\0", b"\r", b"\n", b'"', b"\\", b"{", b"}", b"[" * 5000, b"9" * 5000, b"NaN", b"1e999"]
SPLINTERS += [b'"id":', b'"id":[],', b'"id":null,', b'"method":1,', b'"error":1,', b"\\ud800", b"\xef\xbb\xbf"]


def response(request_id, result=1):
    return {"jsonrpc": "2.0", "id": request_id, "result": result}


def decoded(*chunks):
    decoder = LineDecoder(lambda noise: None, lambda error: None)
    return [output for chunk in (*chunks, b"") for output in decoder.feed(chunk)]


def pieces(data, chance):
    cuts = sorted({0, len(data), *(chance.randrange(len(data)) for _ in range(chance.randrange(8)))})
    return [data[start:end] for start, end in pairwise(cuts)]


def damaged(data, chance):
    for _ in range(chance.randint(1, 3)):
        at = chance.randrange(len(data) + 1)
        data = data[:at] + chance.choice([b"", chance.randbytes(1), *SPLINTERS]) + data[at + chance.choice([0, 1, 9]) :]
    return data


def waiting_for(*ids):
    pending = PendingRequests()
    for request_id in ids:
        pending.on_sent({"id": request_id, "method": "work"})
    return pending


@pytest.mark.parametrize(
    "form", [b"%s\r\n%s\r\n", b"\xef\xbb\xbf%s\n%s", b"%s%s\n", b"[%s, %s]\n", b"Listening\n\n%s\n{}\n[1]\n%s\n"]
)
def test_messages_are_found_however_they_are_separated(form):
    outputs = decoded(form % (rpc.encode(response(1)), rpc.encode(response(2))))
    assert [(each.message, each.is_certain) for each in outputs] == [(response(1), True), (response(2), True)]


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(5))
def test_a_damaged_line_costs_no_other_however_the_bytes_arrive(seed):
    chance = random.Random(seed)
    for _ in range(300):
        good = [response(f"good{number}", "caf\xe9\n\u2028" * chance.randrange(3)) for number in range(2)]
        bad = damaged(rpc.encode(chance.choice([response(1, {"id": 2}), FAILURE, {"method": "m", "id": 1}])), chance)
        data = b"\n".join([rpc.encode(good[0]), bad, rpc.encode(good[1])])
        outputs, pending = decoded(*pieces(data, chance)), waiting_for("good0", 1, "good1")
        assert repr(outputs) == repr(decoded(data))
        assert [outputs[0].message, outputs[-1].message] == good
        assert all(each.line is None or repr(rpc.decode(each.line)) == repr(each.message) for each in outputs)
        passed = [*filter(None, (pending.on_output(each, 0) for each in outputs)), *pending.overdue(math.inf)]
        assert [each.message for each in passed if each.message.get("id") in ("good0", "good1")] == good
        assert (1 in pending.ids) != any(
            is_response(each.message) and repr(each.message.get("id")) == "1" for each in passed
        )


@pytest.mark.parametrize("seed", range(3))
def test_a_response_with_a_damaged_result_ends_its_own_request(seed):
    chance = random.Random(seed)
    for _ in range(300):
        result = damaged(b'{"content": [{"type": "text", "text": "some text"}]}', chance).replace(b"\n", b"")
        line, pending = b'{"jsonrpc":"2.0","id":1,"result":{"value":%s}}' % result, waiting_for(1, 2)
        passed = [*filter(None, (pending.on_output(each, 0) for each in decoded(line))), *pending.overdue(HOLD_BACK_S)]
        assert ([each.message["id"] for each in passed], list(pending.ids)) == ([1], [2]), line


@pytest.mark.parametrize("form", ['{"jsonrpc":"2.0","id":7,"result":"%s"}', '{"result":"%s","jsonrpc":"2.0","id":7}'])
def test_a_line_above_the_limit_is_not_kept_and_fails_its_request(form, monkeypatch):
    monkeypatch.setattr(rpc, "MAX_MESSAGE_BYTES", 1000)
    decoder, line = LineDecoder(lambda noise: None, lambda error: None), (form % ("x" * 100_000)).encode()
    for start in range(0, len(line), 333):
        assert not list(decoder.feed(line[start : start + 333]))
        assert len(decoder._line) <= 1000
    (output,) = decoder.feed(b"\n")
    assert (output.message["id"], output.message["error"]["message"]) == (7, rpc.too_large(len(line)))


@pytest.mark.parametrize(("sent", "given"), [(1, "1"), (1, 1.0), ("1", 1)])
def test_a_response_gets_the_id_as_it_was_sent(sent, given):
    assert json.dumps(waiting_for(sent).on_output(Output(response(given)), 0).message) == json.dumps(response(sent))


def test_a_log_line_that_quotes_a_response_gives_way_to_the_response():
    pending = waiting_for(1)
    quoted, proper = decoded(b'sending {"id": 1, "result": "..."}\n', rpc.encode(response(1)))
    assert (pending.on_output(quoted, 0), list(pending.overdue(HOLD_BACK_S / 2))) == (None, [])
    assert (pending.on_output(proper, 1), list(pending.overdue(math.inf))) == (proper, [])


@pytest.mark.parametrize("noise", [b"Loading... ", b"config {a} ", b"{'a': 1}", b'{"level":"info"}', b'{"id": 1} {'])
def test_a_response_is_found_after_log_output_without_a_line_end(noise):
    assert [each.message for each in decoded(noise + rpc.encode(response(1)))] == [response(1)]


@pytest.mark.parametrize("form", [b'{"level":"info","sent":%s}', b'{"jsonrpc":"2.0","id":2,"result":[?,%s]}'])
def test_a_response_inside_another_value_is_not_taken(form):
    assert response(1) not in [each.message for each in decoded(form % rpc.encode(response(1)))]


def test_an_error_without_an_id_goes_to_the_request_that_is_left():
    pending = waiting_for(1, 2)
    assert (pending.on_output(Output(FAILURE), 0), list(pending.overdue(HOLD_BACK_S))) == (None, [])
    pending.on_sent({"id": 3, "method": "work"})
    pending.on_output(Output(response(1)), HOLD_BACK_S)
    assert [each.message for each in pending.overdue(HOLD_BACK_S)] == [FAILURE | {"id": 2}]


def test_an_error_for_a_notification_fails_no_request():
    pending = waiting_for(1)
    pending.on_sent({"method": "notifications/initialized"})
    pending.on_output(Output(FAILURE), 0)
    assert (list(pending.overdue(math.inf)), list(pending.ids)) == ([], [1])
