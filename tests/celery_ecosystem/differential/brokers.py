"""The two brokers. Each has its own processes on loopback, so that a run can stall them."""

import contextlib
import socket
import subprocess
import sys
from pathlib import Path

import redis

from ddq.base.child import launched
from ddq.store.runtime.binary import find_server
from tests.bench.processes import free_port
from tests.celery_broker.site import until
from tests.celery_ecosystem.differential.plan import LEASE_S


@contextlib.contextmanager
def _listening(port, folder, *command):
    def listens():
        assert process.poll() is None, (folder / f"{port}.log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (
        (folder / f"{port}.log").open("w") as log,
        subprocess.Popen(launched(command), cwd=folder, stdout=log, stderr=log) as process,
    ):
        try:
            until(listens)
            yield process
        finally:
            process.kill()


def _store(port, folder):
    flags = "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "yes"
    return _listening(port, folder, str(find_server()), *flags, "--appendfsync", "always")


class Redis(contextlib.ExitStack):
    """Kombu's own transport, with its default settings."""

    name = "Redis"

    def start(self, folder):
        self.settings = {"broker_transport": "redis"}
        port = free_port()
        store = self.enter_context(_store(port, folder))
        self.processes = {"store": store, "server": store}
        self.url = f"redis://127.0.0.1:{port}/0"
        self.client = self.enter_context(redis.Redis("127.0.0.1", port))

    def expire_deliveries(self, app):
        """Return the messages of dead workers now, instead of after an hour."""
        with app.connection_for_write() as connection:
            for tag in self.client.hkeys("unacked"):
                connection.default_channel.qos.restore_by_tag(tag.decode())

    def is_empty(self, _site):
        return not self.client.exists("celery", "unacked")


class Ddq(contextlib.ExitStack):
    """A server with its scheduler, and a store."""

    name = "ddq"

    def start(self, folder):
        self.settings = {
            "broker_transport": "ddq.celery:Transport",
            "broker_transport_options": {"lease_s": LEASE_S},
        }
        store_port = free_port()
        store = self.enter_context(_store(store_port, folder))
        port = free_port()
        self.address = f"127.0.0.1:{port}"
        flags = "--scheduler", f"--listen={self.address}", f"--store=redis://127.0.0.1:{store_port}"
        server = _listening(
            port, folder, str(Path(sys.executable).with_name("ddq")), "serve", *flags
        )
        self.processes = {"store": store, "server": self.enter_context(server)}

    def expire_deliveries(self, _app):
        """Do nothing: the leases of dead workers expire soon."""

    def is_empty(self, site):
        counts = site.counts()
        return not (counts.scheduled or counts.ready or counts.leased)
