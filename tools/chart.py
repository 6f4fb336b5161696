"""What the Helm chart takes from the code, and what its README says of its values."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

import msgspec
import yaml

from ddq.config import Settings, setting_names
from ddq.node.local.config import DEFAULTS
from tools.alerts import ALERTS, rules
from tools.repo import ROOT

CHART = ROOT / "deploy/helm/ddq"
RELEASE_LABELS = "namespace, service"
"""The labels by which the series of one release differ from those of another."""
ANY_RELEASE = 'namespace=~".+",service=~".+"'
"""templates/monitoring.yaml replaces these matchers by those of its release."""


@dataclass(frozen=True, slots=True)
class ChartValue:
    """A value of the chart.

    Attributes:
        name: with those that it is in, as in ``server.replicas``.
        default: as JSON.
    """

    name: str
    default: str
    description: str


def chart_values() -> Iterator[ChartValue]:
    """Every value of values.yaml, with its description in the schema."""
    schema = msgspec.json.decode((CHART / "values.schema.json").read_bytes())
    values = yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8"))
    yield from _described(values, schema, "")


def _described(
    values: Mapping[str, Any], schema: Mapping[str, Any], path: str
) -> Iterator[ChartValue]:
    for name, value in values.items():
        spec = schema["properties"][name]
        if "properties" in spec:
            yield from _described(value, spec, f"{path}{name}.")
            continue
        choices = ", ".join(f"`{choice}`" for choice in spec.get("enum", ()))
        description = spec["description"] + (f" One of {choices}." if choices else "")
        yield ChartValue(path + name, msgspec.json.encode(value).decode(), description)


def node_config() -> str:
    """The settings of a data node, as `ddq node` gives them where there is no file."""
    return f"# Generated from ddq/node/local/config.py by `make gen`. Do not edit.\n{DEFAULTS}"


def release_rules() -> str:
    """Return the rules for a Prometheus that may watch several releases."""
    return rules(replace(alert, when=_by_release(alert.when)) for alert in ALERTS)


def _by_release(query: str) -> str:
    """Rewrite a query so that it never combines the series of two releases."""
    query = re.sub(r"\b(by|on) \(", rf"\1 ({RELEASE_LABELS}, ", query)
    query = re.sub(r"\b(sum|max|min|avg|count|group)\(", rf"\1 by ({RELEASE_LABELS}) (", query)
    # absent() alone is silent while any selected release has the metric.
    scraped = f'group by ({RELEASE_LABELS}) (up{{job=~"ddq.*"}})'
    query = re.sub(
        r"absent\((\w+)\)", rf"(\g<0> or {scraped} unless on ({RELEASE_LABELS}) \1)", query
    )
    return re.sub(
        r"\b(ddq_\w+|up)\b(?:\{([^}]*)\})?",
        lambda found: f"{found[1]}{{{','.join(filter(None, [found[2], ANY_RELEASE]))}}}",
        query,
    )


def values_schema() -> str:
    """The schema as it is, with the settings that there are: ddq ignores a variable without one."""
    path = CHART / "values.schema.json"
    schema = msgspec.json.decode(path.read_bytes())
    names = sorted([*setting_names(Settings), "log_level"])
    for process in ("server", "scheduler"):
        settings = schema["properties"][process]["properties"]["settings"]
        settings["propertyNames"] = {"enum": names}
    return msgspec.json.format(msgspec.json.encode(schema), indent=2).decode() + "\n"
