"""Renamed internals of 0.9.0 keep the uses that the check of import paths does not try."""

import importlib

import pytest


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
