"""Values that travel as plain data, and that an annotation rebuilds."""

from __future__ import annotations

import datetime
import enum
import math
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import UUID, uuid4

import pydantic
import pytest

from peercore import cbor
from peercore.mesh.tasks.typed import from_plain, to_plain

if TYPE_CHECKING:
    from nowhere import Unknown


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 3


@dataclass(frozen=True)
class Point:
    x: float
    y: float = 0


@dataclass(frozen=True)
class Named(Point):
    name: str = ""


@dataclass(eq=False)
class Scan:
    image: bytes
    level: Level
    corners: tuple[Point, ...] = ()
    size: int = field(init=False)

    def __post_init__(self):
        self.size = len(self.image)


class Order(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)

    number: UUID = pydantic.Field(alias="orderNumber", default_factory=uuid4)
    receipt: bytes = b"\xff\x00"
    shop: pydantic.HttpUrl = pydantic.HttpUrl("https://shop.example/")
    within: datetime.timedelta = datetime.timedelta(hours=1, microseconds=1)
    parts: list[Order] = []


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Lossy(pydantic.BaseModel):
    hidden: int = pydantic.Field(default=0, exclude=True)


def with_field(annotation):
    return make_dataclass("Work", [("value", annotation)])


def travelled(annotation, value):
    cls = with_field(annotation)
    return from_plain(cls, "value", cbor.decode(cbor.encode(to_plain(cls, "value", value))))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (UUID, uuid4()),
        (Decimal, Decimal("1.10")),
        (Path, Path("/a/b")),
        (Colour | None, Colour.RED),
        (datetime.date, datetime.date(2030, 1, 2)),
        (datetime.datetime, datetime.datetime(2030, 1, 2, microsecond=7)),
        (dict[UUID, list[Point]], {uuid4(): [Point(1.5)]}),
        (dict[tuple[Colour, int], bytes], {(Colour.RED, 1): b"\xff"}),
        (frozenset[Point], frozenset({Point(1.0), Point(2.0)})),
        (set[Colour], {Colour.RED}),
        (tuple[Path, datetime.datetime], (Path("a"), datetime.datetime.now(datetime.timezone.utc))),
        (Order, Order(parts=[Order()])),
        (Point | Named, Named(1.0, name="n")),
        (pydantic.RootModel[list[UUID]], pydantic.RootModel[list[UUID]]([uuid4()])),
    ],
    ids=lambda each: type(each).__name__,
)
def test_a_value_comes_back_equal(annotation, value):
    rebuilt = travelled(annotation, value)
    assert (rebuilt, type(rebuilt)) == (value, type(value))


def test_a_class_needs_no_equality_and_may_hold_nan():
    scan = travelled(Scan, Scan(b"\xff\xfe", Level.HIGH, (Point(math.nan),)))
    assert (scan.image, scan.size, scan.level.name, math.isnan(scan.corners[0].x)) == (b"\xff\xfe", 2, "HIGH", True)


@pytest.mark.parametrize(
    ("annotation", "value", "cause"),
    [
        (Point, Named(1), "of type Named, and would arrive as Point"),
        (Any, Decimal(1), "of type Decimal, and would arrive as str"),
        (dict, {"a": uuid4()}, r"value\['a'\] is of type UUID"),
        (int | Decimal, Decimal(1), "would arrive as int"),
        (datetime.date, datetime.datetime(2030, 1, 2), "would arrive as date"),
        (Point, Point("1"), r"value\['x'\] would not arrive equal"),
        (Point, uuid4(), "cannot be rebuilt by its annotation"),
        (Lossy, Lossy(hidden=1), r"\['hidden'\] would not arrive equal"),
        (Login, Login(password="secret"), "SecretStr cannot be encoded"),
        (dict, {Path("a"): 1, "a": 2}, "two keys"),
        (dict[Point, int], {Point(1): 1}, "key of type Point"),
        (list, [object()], "object cannot be encoded"),
        (list, iter([1]), "list_iterator cannot be encoded"),
        ("Unknown", Point(1), "'Unknown' is not defined"),
    ],
)
def test_a_value_that_would_change_is_refused(annotation, value, cause):
    with pytest.raises(TypeError, match=cause):
        to_plain(with_field(annotation), "value", value)


def test_a_value_that_contains_itself_is_refused():
    (circle := [Point(1)]).append(circle)
    with pytest.raises(ValueError, match="contains itself"):
        to_plain(with_field(list), "value", circle)


@dataclass
class Base:
    datetime: datetime.date | None = None
    other: Unknown = None


def test_an_inherited_annotation_is_read_alone_and_in_its_module():
    assert from_plain(type("Work", (Base,), {}), "datetime", "2030-01-02") == datetime.date(2030, 1, 2)


def test_a_field_does_not_lose_what_its_annotation_lacks():
    plain = to_plain(with_field(list[Named]), "value", [Named(1, name="n")])
    with pytest.raises(TypeError, match=r"value\[0\]\['name'\] is unknown"):
        from_plain(with_field(list[Point]), "value", plain)
