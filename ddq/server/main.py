"""Builds a server from its store, services and scheduler, runs it, and shuts it down."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from ddq import tracing
from ddq.access import AccessControl, CertificateFiles, check_exposure, metrics_protection
from ddq.config import MS_PER_SECOND, Settings, StartupError, split_address
from ddq.scheduler import Scheduler
from ddq.server.delivery.notifier import ReadyNotifier
from ddq.server.overload.admission import Admission, known_waiting_calls
from ddq.server.overload.connections import Connections
from ddq.server.overload.shedding import UnknownMethods
from ddq.server.services.admin import AdminService
from ddq.server.services.queue import QueueService
from ddq.server.throttled_log import quiet_grpc
from ddq.server.transport.dispatch import Registrar
from ddq.server.transport.handler import CallFactory, RunningCalls, servicer
from ddq.server.transport.listener import (
    ConnectionCounter,
    allow_connections,
    close_connections,
    grpc_options,
    stop_listening,
)
from ddq.server.transport.shutdown import drain, uninterrupted
from ddq.server.transport.symbols import SymbolPool
from ddq.store.runtime.health import watch_store
from ddq.store.runtime.lifecycle import check_options, working_store
from ddq.store.runtime.open import Store
from ddq.store.topology import StoreUrl
from ddq.telemetry.health import Health
from ddq.telemetry.http import served_metrics
from ddq.telemetry.metrics import Metrics
from ddq.v1 import (
    delay_queue_admin_service_pb2_grpc,
    delay_queue_service_pb2_grpc,
)

log = logging.getLogger(__name__)

QUEUE = "ddq.v1.DelayQueueService"
ADMIN = "ddq.v1.DelayQueueAdminService"


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """The options of a server process.

    Attributes:
        listen: HOST:PORT; port 0 for any that is free.
        store_url: see ddq.store.topology.FORMS.
        scheduler: whether it also promotes and reaps; None: if the store is embedded, since then
            no other process can.
        metrics_listen: HOST:PORT for Prometheus; None: nowhere.
        shares_port: whether other processes of the same parent listen on the same port.
        metrics: those that the parent shows in place of metrics_listen.
        health: where the server reports whether it is ready.
    """

    listen: str
    store_url: str
    scheduler: bool | None = None
    settings: Settings = field(default_factory=Settings)
    metrics_listen: str | None = None
    shares_port: bool = False
    metrics: Metrics | None = None
    health: Health = field(default_factory=Health, compare=False)


@dataclass(frozen=True, slots=True)
class ServerInfo:
    """A server that is ready.

    Attributes:
        address: where it listens.
        store: without the password.
        metrics: where its metrics are; None: nowhere.
    """

    address: str
    store: str
    metrics: str | None = None


async def run_server(
    options: ServerOptions, *, stop: asyncio.Event, on_ready: Callable[[ServerInfo], None]
) -> None:
    """Serve until ``stop`` is set, then let calls that run finish.

    Raises:
        StartupError: the options cannot be used, or the store is not there.
        DdqError: the embedded store could not be started, or ended.
    """
    url = check_options(options.settings, options.store_url)
    check_exposure(options.settings, listen=options.listen, metrics_listen=options.metrics_listen)
    certificates = CertificateFiles.of(options.settings)
    access = AccessControl.of(options.settings)
    async with tracing.exported("ddq-server", wanted=options.settings.traces):
        await _run(options, url, certificates, access, stop, on_ready)


async def _run(
    options: ServerOptions,
    url: StoreUrl,
    certificates: CertificateFiles | None,
    access: AccessControl | None,
    stop: asyncio.Event,
    on_ready: Callable[[ServerInfo], None],
) -> None:
    async with (
        metrics_protection(options.settings, options.metrics_listen) as protection,
        served_metrics(options.metrics_listen, options.health, options.metrics, protection) as (
            metrics,
            metrics_address,
        ),
    ):
        # Before the store answers: until then ddq_serving is 0, and that is an alert.
        metrics.expose("server")
        if certificates is not None:
            metrics.certificate_expires.set_function(lambda: certificates.expire_time_s)

        def ready(address: str) -> None:
            on_ready(ServerInfo(address, str(url), metrics_address))

        schedules = url.kind == "embedded" if options.scheduler is None else options.scheduler
        async with working_store(url, options.settings, metrics, stop) as store:
            scheduler = Scheduler(store) if schedules else None
            with quiet_grpc():
                await _serve(options, store, scheduler, certificates, access, stop, ready)


async def _serve(
    options: ServerOptions,
    store: Store,
    scheduler: Scheduler | None,
    certificates: CertificateFiles | None,
    access: AccessControl | None,
    stop: asyncio.Event,
    on_ready: Callable[[str], None],
) -> None:
    connections = Connections(store.settings, store.metrics)
    service = QueueService(store, ReadyNotifier(store.hints), connections)
    health_servicer = health.aio.HealthServicer()
    registrar = _make_server(store, service, health_servicer, access, options, connections)
    server, admission = registrar.server, registrar.admission
    host, _ = split_address(options.listen)
    try:
        if certificates is None:
            port = server.add_insecure_port(options.listen)
        else:
            port = server.add_secure_port(options.listen, certificates.server_credentials())
    except RuntimeError:
        raise StartupError(
            f"cannot listen on {options.listen}: the address is in use or does not belong to this "
            "machine; choose another one"
        ) from None
    scheduler_stop = asyncio.Event()
    try:
        async with asyncio.TaskGroup() as group:
            hints = group.create_task(store.hints.run(), name="ddq hints")
            checks = group.create_task(
                watch_health(store, options.health, health_servicer, (QUEUE, ADMIN)),
                name="ddq health",
            )
            background = [
                group.create_task(admission.transfers.end_stalled(), name="ddq stalled calls"),
                group.create_task(service.workers.run(), name="ddq workers"),
                group.create_task(
                    connections.watch(ConnectionCounter(port).count), name="ddq connections"
                ),
            ]
            if access is not None:
                background.append(group.create_task(access.follow(), name="ddq access file"))
            if scheduler is not None:
                group.create_task(scheduler.run(scheduler_stop), name="ddq scheduler")
                counting = scheduler.worker_gauges.run()
                background.append(group.create_task(counting, name="ddq worker gauges"))
            await server.start()
            options.health.started()
            on_ready(f"{host}:{port}")
            await stop.wait()
            options.health.stopping()
            # The shards are handed over first, and not after the drain: a supervisor that stops
            # this process may not wait for its end.
            scheduler_stop.set()
            await health_servicer.enter_graceful_shutdown()
            service.end_waits()
            drain_s = options.settings.drain_ms / MS_PER_SECOND

            def leave() -> None:
                if options.shares_port:
                    stop_listening(port)

            await drain(
                server, admission, registrar.calls, registrar.multiplexer, drain_s, leave=leave
            )
            for task in (checks, hints, *background):
                task.cancel()
    finally:
        # It has an effect only if something failed, or if this was cancelled, before the drain.
        try:
            await uninterrupted(server.stop(0))
        finally:
            await service.close()


def _make_server(
    store: Store,
    service: QueueService,
    health_servicer: Any,
    access: AccessControl | None,
    options: ServerOptions,
    connections: Connections,
) -> Registrar:
    allow_connections(store.settings.connections_max_count)
    server = grpc.aio.server(options=grpc_options(store.settings, shares_port=options.shares_port))
    admission = Admission(store.settings, store.metrics, known_waiting_calls(), close_connections)
    connections.calls_count = admission.calls_count
    running = RunningCalls()
    made = Registrar(
        server, admission, store.metrics, running, access=access, connections=connections
    )
    registrar: Any = made
    factory = CallFactory(store.settings, store.clock)
    settings = store.settings
    queue = servicer(
        service,
        delay_queue_service_pb2_grpc.DelayQueueServiceServicer,
        factory,
        store.metrics,
        running,
    )
    delay_queue_service_pb2_grpc.add_DelayQueueServiceServicer_to_server(queue, registrar)
    if settings.admin_api:
        admin = servicer(
            AdminService(store, service.workers),
            delay_queue_admin_service_pb2_grpc.DelayQueueAdminServiceServicer,
            factory,
            store.metrics,
            running,
        )
        delay_queue_admin_service_pb2_grpc.add_DelayQueueAdminServiceServicer_to_server(
            admin, registrar
        )
    if settings.health_api:
        health_pb2_grpc.add_HealthServicer_to_server(health_servicer, registrar)
    if settings.reflection:
        served = {
            QUEUE: True,
            ADMIN: settings.admin_api,
            health.SERVICE_NAME: settings.health_api,
            reflection.SERVICE_NAME: True,
        }
        names = [name for name, is_served in served.items() if is_served]
        described = reflection.aio.ReflectionServicer(names, SymbolPool())
        # The stubs lack its types.
        reflection_pb2_grpc.add_ServerReflectionServicer_to_server(  # type: ignore[no-untyped-call]
            described, registrar
        )
    server.add_generic_rpc_handlers((UnknownMethods(admission),))
    return made


async def watch_health(
    store: Store, health: Health, health_servicer: Any, services: Sequence[str]
) -> None:
    """Keep the health of ``services`` and of the whole server up to date, until cancelled."""

    async def show(serving: bool) -> None:
        store.metrics.serving.set(serving)
        status = (
            health_pb2.HealthCheckResponse.SERVING
            if serving
            else health_pb2.HealthCheckResponse.NOT_SERVING
        )
        for name in ("", *services):
            await health_servicer.set(name, status)

    await watch_store(store, health, show)
