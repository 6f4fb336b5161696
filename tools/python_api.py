"""Generates docs/reference/python.md from the exports and docstrings of the public packages."""

from __future__ import annotations

import enum
import importlib
import inspect
import re
from collections.abc import Iterator
from typing import Any

PACKAGES = (
    "ddq.app",
    "ddq.outbox",
    "ddq.outbox.django",
    "ddq.outbox.sqlalchemy",
    "ddq.testing",
    "ddq.client",
    "ddq.worker",
)
DESCRIBED_ELSEWHERE = {
    "ddq.errors": "the exceptions, in the [error table](api.md#errors)",
    "ddq.django_tasks": "the [backend for django.tasks](../DJANGO.md#djangos-tasks-framework)",
    "ddq.tracing": "`enable` and `disable`, for [traces](../OPERATIONS.md#logs-and-traces)",
    "ddq.v1": "the generated stubs of the [gRPC API](../API.md)",
}
"""The public modules that have no section on the page."""


def python_api() -> str:
    """Return the page."""
    parts = [
        "# Python reference",
        "Generated from the docstrings. [Python](../PYTHON.md) is the guide.",
        "## Public modules",
        "\n".join(
            [f"- [`{name}`](#{name.replace('.', '')})" for name in PACKAGES]
            + [f"- `{name}`: {text}" for name, text in DESCRIBED_ELSEWHERE.items()]
        ),
        (
            "Import from these modules. All others, such as `ddq.store`, `ddq.server` and the "
            "submodules of `ddq.client`, are ddq's implementation. "
            "[ADR 002](../adr/002-gitflow-and-versioning.md#compatibility) says what a release may "
            "change."
        ),
    ]
    for package in map(importlib.import_module, PACKAGES):
        parts.append(f"## {package.__name__}")
        for name in package.__all__:
            parts += [f"### {name}", *_describe(name, getattr(package, name))]
    return "\n\n".join(filter(None, parts)) + "\n"


def _describe(name: str, value: Any) -> Iterator[str]:
    if isinstance(value, enum.EnumType):
        yield _docstring(value)
        yield ", ".join(f"`{member}`" for member in value.__members__)
    elif inspect.isclass(value) or inspect.isfunction(inspect.unwrap(value)):
        yield signature_of(name, value)
        yield _docstring(value)
        # SyncClient mirrors the methods of Client.
        if inspect.isclass(value) and name != "SyncClient":
            yield from _members(name, value)
    else:
        yield f"`{value!r}`" if isinstance(value, int | str) else "A type alias."


def members_of(kind: type) -> dict[str, Any]:
    """Return the public attributes that ddq gives a class."""
    bases = [base for base in reversed(kind.__mro__) if base.__module__.startswith("ddq.")]
    return {key: value for base in bases for key, value in vars(base).items() if key[0] != "_"}


def _members(name: str, kind: type) -> Iterator[str]:
    for key, member in members_of(kind).items():
        if isinstance(member, property):
            yield f"`{name}.{key}`: {_docstring(member)}"
        elif inspect.isfunction(function := getattr(member, "__func__", member)):
            yield f"#### {name}.{key}"
            yield signature_of(key, function)
            yield _docstring(function)


def signature_of(name: str, value: Any) -> str:
    """Return a signature as Markdown code, or "" for a class without a constructor of its own."""
    if inspect.isclass(value) and not inspect.isfunction(value.__init__):
        return ""
    signature = inspect.signature(value)
    parameters = [each for key, each in signature.parameters.items() if key not in {"self", "cls"}]
    if inspect.isclass(value):
        signature = signature.replace(return_annotation=signature.empty)
    text = str(signature.replace(parameters=parameters))
    text = re.sub(r"(: |-> )'([^']*)'", r"\1\2", text)
    text = re.sub(r"<(\w+\.\w+): [^>]*>", r"\1", text)
    # The repr of other objects has an address, which differs between runs.
    text = re.sub(r"= <(?:[^<>]|<[^<>]*>)*>", "= ...", text)
    text = re.sub(r"\*<class '([\w.]+)'>", r"Unpack[\1]", text)
    text = re.sub(r"~|\+(?=[A-Z]\b)", "", text)  # the variance of a type variable
    text = re.sub(r"\b(?:collections|datetime|ddq|typing|zoneinfo)\.(?:[a-z_]+\.)*", "", text)
    return f"`{'async ' if inspect.iscoroutinefunction(value) else ''}{name}{text}`"


def _docstring(value: Any) -> str:
    """Convert a Google-style docstring to Markdown."""
    text = (inspect.getdoc(value) or "").replace("``", "`").replace("::\n", ":\n")

    def as_list(section: re.Match[str]) -> str:
        entries = re.sub(r"\n {8,}", " ", section[2])
        entries = re.sub(r"^ {4}([\w*, ]+):", r"- `\1`:", entries, flags=re.MULTILINE)
        if section[1] == "Raises":
            # Markdown would append a line of bare names to the item above it.
            entries = re.sub(r"^ {4}([\w, ]+)$", r"- `\1`", entries, flags=re.MULTILINE)
        return f"{section[1]}:\n" + re.sub(r"^ {4}", "", entries, flags=re.MULTILINE)

    sections = r"^(Args|Attributes|Raises|Returns|Yields):((?:\n {4}.*)+)"
    return re.sub(sections, as_list, text, flags=re.MULTILINE)
