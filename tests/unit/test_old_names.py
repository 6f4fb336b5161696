"""Renamed internals of 0.9.0 keep the uses that the check of import paths does not try."""

import importlib
from unittest import mock

import pytest

from ddq.config import Settings
from ddq.store.pipeline.router import Router
from ddq.store.runtime.open import open_store
from ddq.store.topology import open_topology, parse_store_url
from ddq.store.without_terms.timing_rule import Timing


@pytest.mark.parametrize("module", ["ddq.access.guard", "ddq.store.pipeline.replica_guard"])
def test_a_moved_module_keeps_the_name_of_its_logger(module):
    assert importlib.import_module(module).log.name == module


@pytest.mark.parametrize(
    ("module", "name"),
    [("ddq.access", "Guard"), ("ddq.access.guard", "Guard"), ("ddq.store.barrier", "Barrier")],
)
def test_a_star_import_includes_an_old_name(module, name):
    names = {}
    exec(f"from {module} import *", names)  # noqa: S102 - a function cannot contain a star import
    assert names[name] is getattr(importlib.import_module(module), name)


async def test_an_old_attribute_can_be_patched_on_an_object():
    store = open_store(open_topology(parse_store_url("redis://127.0.0.1:1")), Settings())
    router = store.router
    with mock.patch.object(router, "run") as run:
        assert router.route is run
    assert router.run.__func__ is Router.run is Router.route
    router.timing = Timing.of(60)
    assert router.without_terms.timing == Timing.of(60)
    await store.close()
