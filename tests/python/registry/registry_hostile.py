"""Values that no honest peer sends: Hypothesis strategies, and objects that misbehave while somebody looks at them."""

import enum
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo

from hypothesis import strategies as st
from registry_nodes import NOW, moment, wire

FIELDS = list(wire())
TEXTS = st.text(st.characters(), max_size=6) | st.sampled_from(["\ud800", "x\udfff", "\0", "é" * 3000, "x", "here"])
NUMBERS = st.integers() | st.sampled_from([0, -1, 2**63 - 1, 2**63, -(2**63), 2**64, 10**400, True])
TIMES = st.sampled_from(
    [
        "2027-01-15T08:00:00+00:00",
        "2027-01-15T08:00:00",
        "2027-01-15T08:00:00Z",
        "2027-01-15T08:00:00+23:59",
        "2027-01-15T08:00:00+24:00",
        "2027-01-15T08:00:00.123456789+00:00",
        "0001-01-01T00:00:00+14:00",
        "9999-12-31T23:59:59.999999-14:00",
        "2027-02-30T08:00:00+00:00",
        "2027-W03-5",
        "20270115T080000Z",
        "now",
        "",
        datetime(2027, 1, 15, 8),
        datetime.max.replace(tzinfo=timezone(timedelta(hours=-14))),
        date(2027, 1, 15),
        NOW,
    ]
)
PLAIN = st.none() | TEXTS | NUMBERS | TIMES | st.floats() | st.binary(max_size=4) | st.complex_numbers()
STATUSES = st.sampled_from(["active", "tombstone", "ACTIVE", "", "gone"])
CLOCKS = st.dictionaries(TEXTS | st.integers(), NUMBERS | st.none() | st.floats(), max_size=3)
STAMPS = st.lists(NUMBERS | st.floats() | st.none(), max_size=3) | st.tuples(NUMBERS, NUMBERS)


class Misbehaves:
    """What every special method of a value below does first: `act`, which the test sets."""

    act = staticmethod(lambda: None)


def _act(method):
    def acts_first(self, *arguments, **options):
        Misbehaves.act()
        return method(self, *arguments, **options)

    return acts_first


def _misbehaving(cls, *names):
    """A subclass whose named methods act before they do what they do."""
    methods = {name: _act(getattr(cls, name)) for name in names}
    return type(f"Odd{cls.__name__.title()}", (cls,), methods)


_COMPARED = ("__eq__", "__hash__", "__ne__")
OddText = _misbehaving(str, *_COMPARED, "__str__", "encode", "__len__", "__lt__", "__getitem__", "__iter__")
OddNumber = _misbehaving(int, *_COMPARED, "__int__", "__index__", "__lt__", "__gt__", "__le__", "__add__", "__bool__")
OddList = _misbehaving(list, "__iter__", "__len__", "__getitem__", "__eq__", "__contains__")
OddTuple = _misbehaving(tuple, "__iter__", "__len__", "__getitem__", "__eq__", "__contains__")
OddDict = _misbehaving(
    dict, "__iter__", "__len__", "__getitem__", "__contains__", "__eq__", "get", "items", "keys", "copy"
)
OddTime = _misbehaving(datetime, *_COMPARED, "utcoffset", "isoformat", "__sub__", "timestamp", "__getattribute__")


class OddZone(tzinfo):
    """A time zone that acts whenever it is asked."""

    def utcoffset(self, _when):
        Misbehaves.act()
        return timedelta(hours=1)

    def dst(self, _when):
        Misbehaves.act()
        return None

    def tzname(self, _when):
        Misbehaves.act()
        return "odd"


class LyingZone(OddZone):
    """One whose offset is none."""

    def utcoffset(self, _when):
        return "an hour"


class Odd:
    """An object that acts at everything, and has every attribute."""

    def __getattr__(self, name):
        Misbehaves.act()
        if name.startswith("__"):
            raise AttributeError(name)
        return {"there": 1} if name == "clocks" else "tombstone"

    def __eq__(self, other):
        Misbehaves.act()
        return True

    def __hash__(self):
        Misbehaves.act()
        return hash("x")

    def __bool__(self):
        Misbehaves.act()
        return True

    def __iter__(self):
        Misbehaves.act()
        return iter(())

    def __len__(self):
        Misbehaves.act()
        return 2

    def __getitem__(self, _key):
        Misbehaves.act()
        return self

    def __repr__(self):
        Misbehaves.act()
        return "Odd()"


class OddStatus(enum.Enum):
    """Somebody else's status."""

    ACTIVE = "active"
    TOMBSTONE = "tombstone"
    GONE = "gone"


ODD = st.one_of(
    st.builds(OddText, st.sampled_from(["x", "y", "type", "active", "gossip_entries", "2027-01-15T08:00:00+00:00"])),
    st.builds(OddNumber, st.integers(-1, 5)),
    st.builds(lambda: OddTime(2027, 1, 15, 8, tzinfo=UTC)),
    st.builds(lambda zone: moment().replace(tzinfo=zone()), st.sampled_from([OddZone, LyingZone])),
    st.builds(Odd),
    st.sampled_from([*OddStatus, object(), {}.keys(), range(3), Odd, len, ...]),
)


def _nested(values):
    return st.one_of(
        st.lists(values, max_size=4),
        st.lists(values, max_size=4).map(OddList),
        st.lists(values, max_size=4).map(tuple),
        st.lists(values, max_size=4).map(OddTuple),
        st.dictionaries(TEXTS | st.sampled_from(FIELDS) | st.none() | st.integers(), values, max_size=4),
        st.dictionaries(st.builds(OddText, TEXTS | st.sampled_from(FIELDS)), values, max_size=4).map(OddDict),
    )


VALUES = st.recursive(PLAIN | ODD | STATUSES | CLOCKS | STAMPS, _nested, max_leaves=8)
"""Anything at all."""


@st.composite
def entries(draw):
    """A wire form with some fields that are anything, or missing, in a dict that may misbehave."""
    fields = wire(draw(st.sampled_from(["x", "y", "z"])), hlc=[draw(st.integers(0, 5)), 0])
    for name in draw(st.lists(st.sampled_from(FIELDS), max_size=3)):
        fields[name] = draw(VALUES | STATUSES | CLOCKS | STAMPS | TIMES)
    for name in draw(st.lists(st.sampled_from(FIELDS), max_size=1)):
        if draw(st.booleans()):
            fields.pop(name, None)
    if draw(st.booleans()):
        fields[draw(st.builds(OddText, st.sampled_from([*FIELDS, "public_key"])))] = draw(VALUES)
    return OddDict(fields) if draw(st.booleans()) else fields


STAMP_KEYS = st.fixed_dictionaries(
    {},
    optional={
        "sketch": VALUES | st.text("ABCabc0123+/=", max_size=20),
        "accepts_heartbeats": VALUES | st.just(True),
        "heartbeats": VALUES | st.text("ABab0+/=", min_size=39, max_size=41) | st.just("A" * 40),
        "want": VALUES | st.lists(st.text("0123456789abcdefg", min_size=15, max_size=17), max_size=3),
        "all": VALUES | st.just(True),
    },
)
MESSAGES = st.one_of(
    VALUES,
    st.fixed_dictionaries({"type": st.just("gossip_entries"), "entries": VALUES | st.lists(entries(), max_size=4)}),
    st.fixed_dictionaries({"type": st.just("gossip_entries"), "entries": st.lists(entries(), max_size=3).map(OddList)}),
    st.fixed_dictionaries(
        {
            "type": st.just("gossip_entries"),
            "entries": st.lists(entries(), max_size=4),
            "forward": st.just(True) | VALUES,
        }
    ),
    st.fixed_dictionaries(
        {"type": st.just("gossip_digest") | VALUES},
        optional={
            "digest": VALUES | st.dictionaries(st.sampled_from("xyz"), NUMBERS) | CLOCKS,
            "stamps": VALUES | STAMP_KEYS,
            "reply": VALUES,
            "round": VALUES,
        },
    ).map(lambda message: OddDict(message) if "round" in message else message),
)
SENDERS = st.sampled_from(["there", "here", "", "\ud800", "x" * 5000]) | VALUES
