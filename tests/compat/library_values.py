"""What ddq makes of real values of popular libraries. Needs a process of its own, for Django."""

from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta
from typing import Any
from uuid import UUID

import django
import numpy as np
import pendulum
import sqlalchemy as sa
from asyncpg.pgproto.pgproto import UUID as DRIVER_UUID
from django.conf import settings
from django.db import models
from django.http import QueryDict
from django.template import Context, Engine
from django.utils.translation import gettext_lazy
from pydantic import BaseModel
from sqlalchemy.ext.mutable import MutableDict, MutableList
from typing_extensions import TypedDict

from ddq.app import App, ArgumentError


class Status(models.TextChoices):
    NEW = "new"


class Rank(models.IntegerChoices):
    LOW = 1


class Line(TypedDict):
    sku: str
    count: int


class Event(BaseModel):
    id: UUID
    at: datetime
    extra: Any


def values():
    from rest_framework import serializers

    class LineSerializer(serializers.Serializer):
        sku = serializers.CharField()
        count = serializers.IntegerField()

    line, key = {"sku": "a", "count": 1}, DRIVER_UUID(str(UUID(int=7)))
    text = Engine().from_string("Hello {{ name }}").render(Context({"name": "Ann"}))
    invalid, lines = LineSerializer(data={}), LineSerializer([line], many=True).data
    invalid.is_valid()
    moment = pendulum.datetime(2030, 1, 2, 3, tz="Europe/Berlin")
    return {
        "rendered": (text, [str, str | None, Any]),
        "TextChoices": (Status.NEW, [str, Status, Any]),
        "IntegerChoices": (Rank.LOW, [int, float, Any]),
        "choices as keys": ({Status.NEW: text}, [dict[str, str], dict, Any]),
        "choices in a set": ({Status.NEW}, [set[str]]),
        "QueryDict.lists()": (dict(QueryDict("a=1&a=2").lists()), [Any]),
        "QueryDict, which loses values": (QueryDict("a=1&a=2"), [dict, dict[str, str]]),
        "QueryDict, equal by its items": (QueryDict("a=1"), [dict, dict[str, str]]),
        "QueryDict.dict()": (QueryDict("a=1&a=2").dict(), [dict[str, str]]),
        "str(lazy)": (str(gettext_lazy("a")), [str]),
        "data": (LineSerializer(line).data, [dict, Mapping[str, Any], Line, Any]),
        "many": (lines, [list[dict], list[Line], Any]),
        "many, as a Sequence": (lines, [Sequence[dict]]),
        "errors": (invalid.errors, [dict[str, list[str]], Any]),
        "MutableDict": (MutableDict(line), [dict[str, Any], Line]),
        "MutableList": (MutableList([1]), [list[int], Sequence[int]]),
        "quoted_name": (sa.quoted_name("a", quote=True), [str]),
        "UUID": (key, [UUID, UUID | None]),
        "UUIDs": ({key: [key]}, [dict[UUID, list[UUID]]]),
        "float64": (np.float64(0.1), [float, Any]),
        "int64": (np.int64(7), [int]),
        "str_": (np.str_("a"), [str]),
        "DateTime": (moment, [datetime]),
        "DateTime in UTC": (moment.in_tz("UTC"), [datetime]),
        "DateTime, which loses its time": (moment.in_tz("UTC").start_of("day"), [date]),
        "Date": (moment.date(), [date]),
        "Time": (moment.time(), [time]),
        "Duration": (pendulum.duration(hours=-2, microseconds=5), [timedelta]),
        "model": (Event(id=key, at=moment, extra=text), [Event]),
    }


def outcome(annotation, value):
    @App("shop").task
    def echo(value: annotation): ...

    try:
        payload = echo.payload(value)
    except ArgumentError:
        return None
    arrived = echo.codec.decode(payload)["value"]
    return {"payload": payload.decode(), "equal": bool(value == arrived), "repr": repr(arrived)}


def outcomes():
    settings.configure()
    django.setup()
    return {
        f"{name}: {annotation}": outcome(annotation, value)
        for name, (value, annotations) in values().items()
        for annotation in annotations
    }
