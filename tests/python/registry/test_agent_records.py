"""The native conversions between agents and the file's entries give what those in Python give."""

import json
from datetime import UTC

import pytest
from agents import MOMENT, record
from hypothesis import given, settings
from hypothesis import strategies as st

from peercore import _core
from peercore.services.registry import ServiceInfo

QUICK = settings(max_examples=300)
JSON = st.recursive(
    st.none() | st.integers() | st.floats() | st.text('a"\\,:[]{}\né'),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text('a"{', max_size=2), inner, max_size=3),
    max_leaves=10,
)
TIMES = st.datetimes(timezones=st.just(UTC))
ALTERED_TIMES = st.builds(
    lambda at, other: MOMENT[:at] + other + MOMENT[at + 1 :], st.integers(0, 31), st.sampled_from("02369:.-+ TZé")
)


@pytest.mark.integration
@QUICK
@given(JSON)
def test_text_is_indented_as_json_dumps_does_it(value):
    compact = json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()
    assert _core.indented_json(compact).decode() == json.dumps(value, indent=2, ensure_ascii=False)


@QUICK
@given(st.text(), st.lists(st.text(), max_size=3), TIMES, TIMES, st.none() | st.text())
def test_a_usual_agent_is_converted_both_ways(name, capabilities, registered_at, heard, address):
    info = ServiceInfo("a", name, "http://a", capabilities, registered_at, heard, address)
    entry = _core.entry_of_agent(info)
    assert list(entry.items()) == list(info.to_dict().items())
    (loaded,) = _core.agents_of_entries([entry]).values()
    assert list(vars(loaded).items()) == list(vars(info).items())
    assert capabilities is not entry["capabilities"] is not loaded.capabilities


@QUICK
@given(st.sampled_from([*record("a"), "unknown"]), JSON | ALTERED_TIMES)
def test_any_other_entry_is_left_to_python_or_read_alike(field, value):
    entry = {**record("a"), field: value}
    agents = _core.agents_of_entries([entry])
    assert agents is None or list(agents.values()) == [ServiceInfo.from_dict(entry)]


def test_two_entries_of_one_id_are_left_to_python():
    assert _core.agents_of_entries([record("a"), record("a")]) is None
