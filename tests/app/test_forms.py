"""A task reads from a posted form what a direct call would read, or the enqueue is rejected."""

import re
from collections import UserDict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

import pytest
from django.utils.datastructures import MultiValueDict
from pydantic import AliasChoices, BaseModel, Field, RootModel
from starlette.datastructures import FormData, Headers, QueryParams

from ddq.app import App, ArgumentError
from tests.app.test_arguments import delivered


def django_form(*values):
    return MultiValueDict({"to": list(values)})


class Pairs(UserDict):
    """Like aiohttp's MultiDict, this mapping repeats a key in its items."""

    def __init__(self, *values):
        super().__init__(to=values[0])
        self.all = values

    def items(self):
        return [("to", each) for each in self.all]

    def getall(self, _key):
        return list(self.all)


class Invitation(BaseModel):
    guest: str = Field(validation_alias=AliasChoices("guest", "to"))


class Request(BaseModel):
    form: dict = Field(alias="body")


@dataclass
class Box:
    to: Any


FORMS = {
    "Django": django_form,
    "FormData": lambda *values: FormData([("to", each) for each in values]),
    "QueryParams": lambda *values: QueryParams([("to", each) for each in values]),
    "Headers": lambda *values: Headers(raw=[(b"to", each.encode()) for each in values]),
    "Pairs": Pairs,
}
# Each row has an annotation, a function that wraps a form, and one that reads the form's value.
TYPED = [
    (dict, lambda form: form, lambda got: got["to"]),
    (Mapping[str, str] | None, lambda form: form, lambda got: got["to"]),
    (Invitation, lambda form: form, lambda got: got.guest),
    (RootModel[dict], lambda form: form, lambda got: got.root["to"]),
    (Request, lambda form: {"body": form}, lambda got: got.form["to"]),
    (list[dict], lambda form: iter([form]), lambda got: got[0]["to"]),
    (Iterable[dict], lambda form: [form], lambda got: next(got)["to"]),
    (dict[int, dict], lambda form: MappingProxyType({"1": form}), lambda got: got[1]["to"]),
]
UNTYPED = [
    (Any, lambda form: form, lambda got: got["to"]),
    (dict, lambda form: {"all": (form,)}, lambda got: got["all"][0]["to"]),
    (Box, Box, lambda got: got.to["to"]),
    (Iterable[Any], lambda form: [form], lambda got: next(got)["to"]),
]


def arrived(annotation, value):
    return delivered(App("shop"), annotation, value)


@pytest.mark.parametrize(
    ("kind", "annotation", "wrap", "read"),
    [*((kind, *row) for kind in FORMS for row in TYPED), *(("Django", *row) for row in UNTYPED)],
)
def test_a_form_reads_the_same_unless_a_key_is_repeated(kind, annotation, wrap, read):
    assert read(arrived(annotation, wrap(FORMS[kind]("a")))) == "a"
    with pytest.raises(ArgumentError, match="several values for a key"):
        arrived(annotation, wrap(FORMS[kind]("a", "b")))


@pytest.mark.parametrize("annotation", [dict, Any])
@pytest.mark.parametrize("kind", FORMS)
def test_the_advice_for_a_repeated_key_works_as_written(kind, annotation):
    form = FORMS[kind]("a", "b")
    with pytest.raises(ArgumentError) as caught:
        arrived(annotation, form)
    advice = re.search("pass (.+) for one value per key, or (.+) for a list", str(caught.value))
    results = [arrived(annotation, eval(each, {"value": form})) for each in advice.groups()]  # noqa: S307 - the advice is code
    assert results == [{"to": form["to"]}, {"to": ["a", "b"]}]


def test_a_mapping_without_an_annotation_is_rejected_with_advice():
    with pytest.raises(ArgumentError, match=r"value: .*FormData.* or a dict"):
        arrived(Any, [FormData(to="a")])
    assert arrived(Any, [dict(FormData(to="a"))]) == [{"to": "a"}]


def test_a_repeated_header_is_found_in_any_case():
    class Mail(BaseModel):
        guest: str = Field(alias="To")

    with pytest.raises(ArgumentError, match="several values"):
        arrived(Mail, FORMS["Headers"]("a", "b"))


def test_an_untyped_dataclass_field_never_gets_the_internal_list():
    assert arrived(Box, django_form("a")) == Box("a")


@pytest.mark.parametrize(("stored", "key"), [({"to": "a"}, "to"), (["a"], 0), (("a",), 0)])
def test_a_container_that_converts_on_access_arrives_as_it_reads(stored, key):
    class Upper(type(stored)):
        def __getitem__(self, key):
            return super().__getitem__(key).upper()

    for annotation in (Any, type(stored)):
        assert arrived(annotation, Upper(stored))[key] == "A"
