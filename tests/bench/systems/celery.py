"""Celery, a library for Python."""

from __future__ import annotations

from dataclasses import dataclass, replace

from tests.bench.systems import Driver
from tests.bench.systems.ddq import Ddq
from tests.bench.systems.store_peer import StorePeer
from tests.bench.systems.tools import python_driver


@dataclass
class CeleryPeer(StorePeer):
    name: str = "celery"
    lead_s: float = 7.0
    tasks_max: int = 1_000

    def prepare(self) -> Driver:
        return python_driver("celery", "celery[redis]==5.7.0", "hiredis")


@dataclass
class CeleryBacklog(CeleryPeer):
    """Celery on Redis, whose drain includes the fetch of its tasks."""

    name: str = "celery-backlog"
    enqueues: bool = False

    def prepare(self) -> Driver:
        return replace(super().prepare(), options={"backlog": True})


@dataclass
class CeleryOnDdq(Ddq):
    """The same driver, with ddq as its broker. It needs this checkout, so it runs in .venv."""

    name: str = "celery-ddq"
    bulk: int = 0
    lead_s: float = 12.0
    tasks_max: int = 1_000

    def prepare(self) -> Driver:
        return replace(python_driver("celery"), options={"on_ddq": True})

    def topic_names(self) -> list[str]:
        return ["bench.celery"]
