"""Keep the values of a form: a mapping that can hold several values per key, but shows only one.

Django's QueryDict, Starlette's FormData and Headers, and the MultiDicts of Werkzeug and aiohttp are
forms. Forms are examined after validation, since a validator may want to read all their values.
"""

import dataclasses
from collections import UserList, deque
from collections.abc import Iterator, Mapping, MappingView
from typing import Any

from pydantic import AliasChoices, AliasPath, BaseModel, RootModel

from ddq.app.arguments.rejections import Path, form_field_error, mapping_error, repeated_key_error
from ddq.app.arguments.structure import SCALARS, Replay, parts, rebuilt
from ddq.app.arguments.subclasses import Copies, is_multi_dict

_SEQUENCES = (list, tuple, deque, UserList, MappingView, Replay)


def check_forms(given: Any, validated: Any, copies: Copies, path: Path = ()) -> None:
    """Raise ValueError if validation has dropped a value of a form anywhere in ``given``."""
    if given is validated or type(given) in SCALARS:
        return
    if isinstance(given, Mapping) and type(given) is not dict and _drops_values(given, validated):
        raise repeated_key_error(given, path)
    if is_multi_dict(given) and dataclasses.is_dataclass(validated):
        # pydantic fills a dataclass from the form's internal lists, and Any accepts a list.
        for field in dataclasses.fields(validated):
            is_open = field.type in (Any, object, "Any", "typing.Any", "object")
            stored = dict.get(given, field.name)
            if is_open and stored and getattr(validated, field.name) is stored:
                raise form_field_error(given, (*path, field.name))
    for name, part, result in _pairs(given, validated, copies):
        check_forms(part, result, copies, (*path, str(name)))


def with_flat_forms(sent: Any, received: Any, path: Path = ()) -> Any:
    """Replace each form that would arrive as its internal dict of lists by the dict that it shows.

    That happens under ``Any``. A value without such forms is returned itself.

    Raises:
        ValueError: such a form has several values for a key.
    """
    if is_multi_dict(sent) and type(received) is dict and received != dict(sent.items()):
        if _repeated(sent):
            raise repeated_key_error(sent, path)
        shown = dict(sent.items())
        stored = {key: each[0] for key, each in received.items() if each and type(each) is list}
        return with_flat_forms(shown, stored, path)
    if type(sent) is Replay:
        flat = with_flat_forms(items := list(sent), list(received), path)
        return sent if flat is items else Replay(flat)
    if not (before := parts(sent)):
        return sent
    if isinstance(sent, dict) and isinstance(received, dict):
        received = dict(zip(sent, received.values(), strict=False))  # a key may change its class
    after = parts(received) or {}
    changes = {
        name: changed
        for name, part in before.items()
        if type(part) not in SCALARS
        and name in after
        and (changed := with_flat_forms(part, after[name], (*path, name))) is not part
    }
    return rebuilt(sent, changes) if changes else sent


def reject_mappings(value: Any, path: Path) -> None:
    """Raise ValueError for a mapping that is no dict, in a value that could not be serialized."""
    if isinstance(value, Mapping) and not isinstance(value, dict):
        raise (repeated_key_error if _repeated(value) else mapping_error)(value, path)
    for name, part in (parts(value) or {}).items():
        reject_mappings(part, (*path, name))


def _repeated(form: Any) -> dict[Any, list[Any]]:
    """Return the keys of a mapping that have several values, with those values."""
    found: dict[Any, list[Any]] = {}
    if is_multi_dict(form):
        found.update(form.lists())
    else:
        # Starlette and httpx have the first method, and Bottle has the second.
        names = (each for each in ("multi_items", "allitems") if hasattr(type(form), each))
        for key, value in getattr(form, next(names, "items"))():
            found.setdefault(key, []).append(value)
    return {key: values for key, values in found.items() if len(values) > 1}


def _drops_values(form: Mapping[Any, Any], validated: Any) -> bool:
    """Return whether a repeated key has lost a value. A model may ignore a key altogether."""
    repeated = _repeated(form)
    if not repeated or (isinstance(validated, Mapping) and _repeated(validated) == repeated):
        return False
    keys = set(form)
    folded = {str(key).lower(): values for key, values in repeated.items()}  # for headers
    for key, _, kept in _pairs(form, validated, {}):
        values = repeated.get(key) if key in keys else folded.get(str(key).lower())
        if values and not _holds_all(kept, values):
            return True
    return False


def _holds_all(kept: Any, values: list[Any]) -> bool:
    if kept in values:
        return False
    if isinstance(kept, str):  # httpx joins the values of a header
        return len(kept) > sum(len(str(each)) for each in values) and all(
            str(each) in kept for each in values
        )
    return len(parts(kept) or ()) >= len(set(map(repr, values)))


def _pairs(given: Any, validated: Any, copies: Copies) -> Iterator[tuple[Any, Any, Any]]:
    """Yield the name of each part of ``given``, the part, and the result of its validation."""
    if isinstance(validated, RootModel) and not isinstance(given, RootModel):
        validated = validated.root
    if isinstance(given, Mapping):
        shown, kept = dict(given.items()), _by_input_name(validated)
        if isinstance(validated, Mapping) and len(shown) == len(kept):
            # The keys may be converted, as for dict[int, str].
            kept = dict(zip(shown, kept.values(), strict=True)) | kept
        folded = {key.lower() for key in shown if isinstance(key, str)}
        for key, result in kept.items():
            if key in shown:
                yield key, shown[key], result
            elif isinstance(key, str) and key.lower() in folded and key in given:
                yield key, given[key], result
    elif isinstance(given, _SEQUENCES) or id(given) in copies:
        if isinstance(validated, _SEQUENCES):
            results: Any = validated
            items = zip(list(results), copies.get(id(given), given), strict=False)
            yield from ((at, part, result) for at, (result, part) in enumerate(items))
    else:
        after = parts(validated) or {}
        for name, part in (parts(given) or {}).items():
            yield name, part, after.get(name)


def _by_input_name(validated: Any) -> dict[Any, Any]:
    """Return the parts of a value under each key from which pydantic may have read them."""
    if isinstance(validated, Mapping):
        return dict(validated.items())
    kept: dict[Any, Any] = parts(validated) or {}
    if isinstance(validated, tuple):
        return dict(zip(getattr(validated, "_fields", ()), validated, strict=False))
    holder = "model_fields" if isinstance(validated, BaseModel) else "__pydantic_fields__"
    for name, field in getattr(type(validated), holder, {}).items():
        alias = field.validation_alias or name
        for each in alias.choices if isinstance(alias, AliasChoices) else [alias]:
            kept.setdefault(each.path[0] if isinstance(each, AliasPath) else each, kept.get(name))
    return kept
