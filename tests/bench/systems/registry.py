"""Every system that can be measured, by name."""

from __future__ import annotations

from tests.bench.systems import System
from tests.bench.systems.arq import Arq
from tests.bench.systems.asynq import Asynq
from tests.bench.systems.beanstalkd import Beanstalkd
from tests.bench.systems.bullmq import BullMq
from tests.bench.systems.ceiling import Ceiling
from tests.bench.systems.celery import CeleryBacklog, CeleryOnDdq, CeleryPeer
from tests.bench.systems.chasquimq import ChasquiMq
from tests.bench.systems.ddq import Ddq, LibraryWorker, PlainFunction, ThreeNodes, Unary
from tests.bench.systems.docket import DocketPeer
from tests.bench.systems.saq import Saq
from tests.bench.systems.tools import go_library_worker, typescript_library_worker

PREFETCH = 100

PEERS: dict[str, System] = {
    system.name: system
    for system in (
        Ddq(),
        Ddq("ddq-prefetch", enqueues=False, prefetch=PREFETCH),
        Ddq("ddq-app", driver="ddq_app"),
        PlainFunction("ddq-app-def"),
        PlainFunction("ddq-app-def-keyed", keyed=True),
        LibraryWorker("ddq-go-worker", build=go_library_worker),
        LibraryWorker("ddq-go-prefetch", prefetch=PREFETCH, build=go_library_worker),
        LibraryWorker("ddq-ts-worker", build=typescript_library_worker),
        LibraryWorker("ddq-ts-prefetch", prefetch=PREFETCH, build=typescript_library_worker),
        Asynq(),
        Asynq("asynq-poll-1s", enqueues=False, poll_ms=1_000),
        Asynq("asynq-poll-100ms", enqueues=False, poll_ms=100),
        BullMq(),
        Beanstalkd(),
        ChasquiMq(),
        Saq(),
        Arq(),
        CeleryPeer(),
        CeleryBacklog(),
        CeleryOnDdq(),
        DocketPeer(enqueues=False),
        DocketPeer("docket-poll-10ms", poll_ms=10),
    )
}
"""ddq and other queues."""

ON_REQUEST = ("arq", "beanstalkd", "chasquimq", "saq")
"""The manual cites none of these peers, so they run only when ``--systems`` names them."""

ALONE: dict[str, System] = {
    system.name: system
    for system in (
        Ddq("ddq-2-shards", shards=2),
        Ddq("ddq-4-shards", shards=4),
        Ddq("ddq-64-shards", shards=64),
        Ddq("ddq-16-topics", enqueues=False, topics=16),
        LibraryWorker("ddq-go-worker-64-shards", shards=64, build=go_library_worker),
        Unary(),
        Unary("ddq-unary-go-2-processes", flags=("--processes", "2")),
        ThreeNodes("ddq-3-nodes-fast", durability="fast"),
        ThreeNodes("ddq-3-nodes-quorum", durability="quorum"),
        ThreeNodes("ddq-3-nodes-all", durability="all"),
        Ceiling(),
    )
}
"""Variants of ddq, and the most that grpc.aio allows."""
