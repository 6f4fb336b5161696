"""Guess the MODULE:APP that a user meant who gave ``ddq work`` a topic. Nothing is imported."""

from __future__ import annotations

import contextlib
import itertools
import json
import re
from collections.abc import Iterator
from pathlib import Path

_DECLARATION = re.compile(
    r"""^(\w+)\s*(?::[^=\n]+)?=\s*(?:\w+\.)*App\(\s*(?:topic\s*=\s*)?(?:["']([^"']+)["'])?""",
    re.MULTILINE,
)
_FILES_MAX_COUNT = 1_000


def suggested_app(topic: str) -> str:
    """Return the MODULE:APP to suggest instead of a topic, or that placeholder."""
    return find_app(topic) or "MODULE:APP"


def is_function_call(payload: bytes) -> bool:
    """Return whether a payload has the form of a call that an App enqueued."""
    try:
        call = json.loads(payload, parse_int=float)  # int() limits the number of digits
    except (RecursionError, ValueError):
        return False
    return (
        isinstance(call, dict)
        and isinstance(call.get("function"), str)
        and isinstance(call.get("arguments"), dict)
    )


def find_app(topic: str) -> str | None:
    """Return an App below the current folder that uses the topic or is in a module of its name."""
    by_module = None
    for module, name, its_topic in _declarations():
        if its_topic == topic:
            return f"{module}:{name}"
        if topic in {module, f"{module}.py", f"{module}.{name}", module.partition(".")[0]}:
            by_module = by_module or f"{module}:{name}"
    return by_module


def _declarations() -> Iterator[tuple[str, str, str]]:
    paths = (path for pattern in ("*.py", "*/*.py", "*/*/*.py") for path in Path().glob(pattern))
    for path in itertools.islice(paths, _FILES_MAX_COUNT):
        names = path.with_suffix("").parts
        if not (all(map(str.isidentifier, names)) and path.is_file()):
            continue
        with contextlib.suppress(OSError):
            source = path.read_text("utf-8-sig", errors="replace")
            for name, topic in _DECLARATION.findall(source):
                yield ".".join(names).removesuffix(".__init__"), name, topic
