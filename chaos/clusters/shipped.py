"""Reads the store's settings from deploy/, so that runs test the deployment that ddq ships.

tests/chaos/clusters/test_shipped.py lists each deliberate difference, with its reason.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

_DEPLOY = Path(__file__).parents[2] / "deploy"
_PREFIX = "DDQ_NODE_"


@functools.cache
def _services() -> Mapping[str, Any]:
    services: Mapping[str, Any] = yaml.safe_load(
        (_DEPLOY / "compose" / "sentinel.yaml").read_text(encoding="utf-8")
    )["services"]
    return services


def node_options(*, first: bool) -> dict[str, str]:
    """Return the options of ``ddq node`` by flag name, for the first data node or for another."""
    variables = _services()["data1" if first else "data2"]["environment"]
    return {
        name.removeprefix(_PREFIX).lower().replace("_", "-"): value
        for name, value in variables.items()
        if name.startswith(_PREFIX)
    }


def data_settings() -> dict[str, str]:
    """Return the configuration of a data node."""
    text = (_DEPLOY / "helm" / "ddq" / "files" / "node.conf").read_text(encoding="utf-8")
    return dict(line.split(maxsplit=1) for line in text.splitlines() if line[:1].isalpha())


def sentinel_lines() -> list[str]:
    """Return the lines of a new Sentinel's file."""
    (script,) = _services()["sentinel1"]["command"]
    lines: list[str] = script.partition("<<END\n")[2].partition("\nEND\n")[0].splitlines()
    return lines
