"""With seeded annotations, a call has stable bytes, and arrives unchanged or is rejected."""

import builtins
import dataclasses
import enum
import functools
import hashlib
import os
import random
import subprocess
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, create_model

from ddq.app import App, ArgumentError
from ddq.testing import make_job
from tools.repo import ROOT


class Color(enum.StrEnum):
    RED = "red"


class Level(enum.IntEnum):
    LOW = 1


class Text(str):
    __slots__ = ()


class Items(list):
    pass


FROZEN_DICT = getattr(builtins, "frozendict", dict)
BERLIN = ZoneInfo("Europe/Berlin")
LEAVES = {
    type(None): [None],
    bool: [True, False],
    int: [0, 1, 8, -(2**70)],
    float: [-0.0, 1.0, 0.1, 1e300],
    str: ["", "1", "red", "2030-01-02", 'ü\0"😀'],
    bytes: [b"", b"red", b"\xff"],
    Decimal: [Decimal(1), Decimal("0.10")],
    UUID: [UUID(int=7)],
    Path: [Path("a/b")],
    date: [date(2030, 1, 2)],
    time: [time(1, 2, 3, 4)],
    timedelta: [timedelta(0), timedelta(days=-1, microseconds=1)],
    datetime: [
        datetime.fromisoformat("2030-01-02"),
        datetime(2030, 1, 2, tzinfo=UTC),
        datetime(2030, 3, 31, 2, 30, tzinfo=BERLIN),
        datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=BERLIN),
    ],
    Color: [Color.RED],
    Level: [Level.LOW],
}
SUBCLASSED = {int: [True, Level.LOW], str: [Color.RED, Text("a")], date: LEAVES[datetime]}


class Generator:
    """Draws an annotation with a function that draws its values.

    Only with ``ambiguous`` does it use unions, Any and subclasses, which JSON may confuse.
    """

    def __init__(self, seed, *, ambiguous):
        self.random, self.ambiguous = random.Random(seed), ambiguous

    def draw(self, depth, *, hashable=False):
        kinds = [self.pair, self.frozen_set, self.model, self.dataclass, self.named_tuple]
        if not hashable:
            kinds += [self.sequence, self.mutable_set, self.mapping]
        if self.ambiguous:
            kinds += [self.union, self.union, self.anything]
            kinds += [] if hashable else [self.frozen_dict, self.subclassed, self.rows]
        if depth == 0 or self.random.random() < 0.15:
            return self.leaf(list(LEAVES))
        return self.random.choice(kinds)(depth - 1, hashable)

    def leaf(self, kinds):
        kind = self.random.choice(kinds)
        values = LEAVES[kind] + (SUBCLASSED.get(kind, []) if self.ambiguous else [])
        return kind, lambda: self.random.choice(values)

    def some(self, make):
        return [make() for _ in range(self.random.randrange(4))]

    def pair(self, depth, hashable):
        (a, first), (b, second) = (self.draw(depth, hashable=hashable) for _ in range(2))
        return tuple[a, b], lambda: (first(), second())

    def sequence(self, depth, _):
        item, make = self.draw(depth)
        outer, kind = self.random.choice([(list, list), (deque, deque), (Sequence, tuple)])
        return outer[item], lambda: kind(self.some(make))

    def frozen_set(self, depth, _):
        item, make = self.draw(depth, hashable=True)
        return frozenset[item], lambda: frozenset(self.some(make))

    def mutable_set(self, depth, _):
        item, make = self.draw(depth, hashable=True)
        return set[item], lambda: set(self.some(make))

    def mapping(self, depth, _):
        (key, keys), (item, make) = self.leaf([str, int, datetime, Color]), self.draw(depth)
        kind = self.random.choice([dict, OrderedDict])
        return kind[key, item], lambda: kind(self.some(lambda: (keys(), make())))

    def frozen_dict(self, depth, _):
        item, make = self.draw(depth)
        return FROZEN_DICT[str, item], lambda: FROZEN_DICT(
            zip("abc", self.some(make), strict=False)
        )

    def subclassed(self, depth, _):
        item, make = self.draw(depth)
        return dict[str, list[item]], lambda: defaultdict(list, a=Items(self.some(make)))

    def rows(self, depth, _):
        """More rows than columns, which are compared column by column."""
        (a, first), (b, second) = self.draw(depth), self.draw(0)
        return list[dict[str, a | b]], lambda: [{"a": first(), "b": second()} for _ in range(4)]

    def union(self, depth, hashable):
        (a, first), (b, second) = (self.draw(depth, hashable=hashable) for _ in range(2))
        return a | b, lambda: first() if self.random.random() < 0.5 else second()

    def anything(self, depth, hashable):
        return Any, self.draw(depth, hashable=hashable)[1]

    def name(self):
        return f"Class{self.random.getrandbits(32)}"

    def maybe_subclass(self, kind):
        return (
            type(self.name(), (kind,), {})
            if self.ambiguous and self.random.random() < 0.2
            else kind
        )

    def model(self, depth, hashable):
        item, make = self.draw(depth, hashable=hashable)
        fields = {"a": (item, ...), "b": (int | None, None)}
        kind = create_model(self.name(), __config__=MODEL_CONFIG, **fields)
        actual = self.maybe_subclass(kind)
        return kind, lambda: actual.model_construct(
            a=make(), **self.random.choice([{}, {"b": None}, {"b": 1}])
        )

    def dataclass(self, depth, hashable):
        item, make = self.draw(depth, hashable=hashable)
        kind = dataclasses.make_dataclass(self.name(), [("a", item)], frozen=True)
        actual = self.maybe_subclass(kind)
        return kind, lambda: actual(make())

    def named_tuple(self, depth, hashable):
        item, make = self.draw(depth, hashable=hashable)
        kind = NamedTuple(self.name(), [("a", item)])  # noqa: UP014 - the name is drawn
        return kind, lambda: kind(make())


BASES = dict, list, tuple, str
MODEL_CONFIG = {"frozen": True, "ser_json_bytes": "base64", "val_json_bytes": "base64"}


def described(value, *, plain=False):
    """Spell out all that a function could observe, without the code under test.

    With ``plain``, a subclass of a scalar or container counts as its base class.
    """
    describe, name = functools.partial(described, plain=plain), type(value).__name__
    if plain:
        if isinstance(value, bool | enum.Enum):
            return describe(getattr(value, "value", None) or int(value))
        name = next((each.__name__ for each in BASES if isinstance(value, each)), name)
    if isinstance(value, BaseModel):
        inner = describe(dict(value)), sorted(value.model_fields_set)
    elif dataclasses.is_dataclass(value):
        inner = describe(value.a)
    elif isinstance(value, Mapping):
        inner = [describe(pair) for pair in value.items()]
    elif isinstance(value, set | frozenset):
        inner = sorted(map(describe, value))
    elif isinstance(value, list | tuple | deque):
        inner = [describe(each) for each in value]
    elif isinstance(value, datetime):
        inner = value.isoformat(), value.fold, getattr(value.tzinfo, "key", None)
    else:
        inner = repr(value)
    return f"{name}({inner})"


def calls(seeds, *, ambiguous):
    for seed in seeds:
        annotation, make = Generator(seed, ambiguous=ambiguous).draw(3)
        app = App("shop")

        @app.task
        def echo(value: annotation):
            return value

        for _ in range(3):
            yield seed, app, echo, make()


def rejections(seeds, *, ambiguous):
    rejected = []
    for seed, app, echo, value in calls(seeds, ambiguous=ambiguous):
        before = described(value)
        try:
            payload = echo.payload(value)
        except ArgumentError as error:
            rejected.append((seed, str(error)))
        else:
            arrived = described(app.handler(make_job(payload)), plain=ambiguous)
            assert arrived == described(value, plain=ambiguous), f"seed {seed}"
        assert described(value) == before, f"seed {seed}"
    return rejected


def test_a_value_of_an_unambiguous_annotation_arrives_exactly():
    assert rejections(range(100), ambiguous=False) == []


def test_any_value_arrives_equal_or_is_rejected():
    assert 50 < len(rejections(range(100), ambiguous=True)) < 200  # of 300 calls


def digest():
    payloads = [echo.payload(value) for _, _, echo, value in calls(range(100), ambiguous=False)]
    return hashlib.sha256(b"".join(payloads)).hexdigest()


def test_the_order_of_a_set_does_not_depend_on_its_history(app):
    @app.task
    def label(groups: list[set[int]]): ...

    # 0 and 8 share a slot of the hash table, so the first to be added comes first.
    assert label.payload([set(range(0, 9, 8))]) == label.payload([set(range(8, -1, -8))])


@pytest.mark.slow
def test_the_same_call_gives_the_same_bytes_in_another_process():
    command = [sys.executable, "-c", f"from {__name__} import digest; print(digest())"]
    environment = os.environ | {"PYTHONHASHSEED": "1"}
    assert (
        subprocess.check_output(command, cwd=ROOT, env=environment, text=True).strip() == digest()
    )
