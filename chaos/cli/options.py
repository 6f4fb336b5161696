"""Options that several commands share, with the bounds of their values."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import typer

from chaos.workloads import WORKLOADS


def known(kind: str, names: Callable[[], list[str]]) -> Callable[[str], str]:
    """Accepts one of the names, or none."""

    def check(value: str) -> str:
        if value and value not in names():
            raise typer.BadParameter(
                f"no {kind} is called {value!r}; choose from {', '.join(names())}"
            )
        return value

    return check


def _mutations() -> list[str]:
    # The mutations import all of ddq, which the other commands do not need.
    from chaos.mutants.registry import MUTATIONS  # noqa: PLC0415

    return [*MUTATIONS]


_cluster = known("cluster", lambda: ["docker", "process"])
ClusterKind = Annotated[
    str | None,
    typer.Option(
        "--cluster",
        callback=_cluster,
        help="Run the cluster in containers (docker) or as local processes (process). Default: "
        "docker if available.",
    ),
]
SavedCluster = Annotated[
    str | None,
    typer.Option(
        "--cluster",
        callback=_cluster,
        help="docker or process. Default: the same as in the saved run.",
    ),
]


def _local_only(value: str) -> str:
    if _cluster(value) == "docker":
        typer.echo("cluster: local processes, since this command does not run in containers")
    return value


LocalCluster = Annotated[
    str | None,
    typer.Option(
        "--cluster",
        callback=_local_only,
        help="docker or process. Ignored: this command always uses local processes.",
    ),
]
Seed = Annotated[
    int | None, typer.Option(help="Seed of all random choices. Default: a random seed.")
]
Duration = Annotated[
    float,
    typer.Option(
        min=0,
        help="Repeat each scenario for this many seconds; 0 runs it once.",
    ),
]
Minutes = Annotated[
    float,
    typer.Option(min=0, help="Time budget in minutes. A run that has started always finishes."),
]
Verbose = Annotated[
    bool,
    typer.Option(
        "--verbose", "-v", help="Print every promise, coverage requirement and measurement."
    ),
]
DdqConfig = Annotated[
    Path | None, typer.Option("--config", help="Your ddq configuration file (TOML).")
]
StoreConfig = Annotated[Path | None, typer.Option(help="Your valkey.conf or redis.conf.")]
SentinelConfig = Annotated[
    Path | None, typer.Option(help="Your sentinel.conf; it replaces --down-after-ms.")
]
Rate = Annotated[
    float,
    typer.Option(min=0.1, max=10_000, help="Operations per second that producers start."),
]
DownAfter = Annotated[
    int, typer.Option(min=100, max=600_000, help="Sentinel's down-after-milliseconds.")
]
Steps = Annotated[
    int,
    typer.Option(
        min=0,
        help="Trials per fault and durability level. 0 means 20 where the level promises no loss, "
        "and a few elsewhere.",
    ),
]
WorkloadName = Annotated[
    str,
    typer.Option(
        "--workload",
        callback=known("workload", lambda: list(WORKLOADS)),
        help="Traffic pattern to use instead of the scenario's own.",
    ),
]
MutationName = Annotated[
    str,
    typer.Option(
        "--mutation",
        callback=known("mutation", _mutations),
        help="Insert this deliberate bug into ddq (see chaos/mutants).",
    ),
]
