"""Seeds mistakes that only a loss of power or an older disk reveals."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from unittest import mock

from chaos.mutants.mistakes import Patch
from ddq.node import run
from ddq.node.guard import change
from ddq.node.guard.state import user_at_start, user_of
from ddq.store.unsafe_settings import Hazard


@contextmanager
def _synced_each_second() -> Iterator[None]:
    overrides, is_in = vars(run)["overrides"], Hazard.is_in

    def with_everysec(*arguments: object) -> list[str]:
        return [*overrides(*arguments), "appendfsync everysec"]

    def overlooked(hazard: Hazard, config: Mapping[str, str]) -> bool:
        return hazard.name != "appendfsync" and is_in(hazard, config)

    with (
        mock.patch.object(run, "overrides", with_everysec),
        mock.patch.object(Hazard, "is_in", overlooked),
    ):
        yield


def _promise_kept() -> AbstractContextManager[object]:
    def stored(promise: int) -> str:
        return user_of(promise) if promise else user_at_start(promise)

    return mock.patch.object(change, "user_at_start", stored)


DISKS: Mapping[str, tuple[str, str, Patch]] = {
    "synced-each-second": (
        "data nodes sync their disks once a second, and no server objects",
        "power-lost-everywhere",
        _synced_each_second,
    ),
    "promise-kept": (
        "a data node starts with the promise that its disk holds",
        "disk-restored",
        _promise_kept,
    ),
}
"""Name → the description, the scenario that detects the mistake, and the patch."""
