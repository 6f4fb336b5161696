import contextlib
import itertools

import pytest

from ddq.celery import launcher, link
from ddq.client import SyncClient
from ddq.store.topology import Node
from ddq.testing import ddq_address
from tests.celery_broker.site import Site
from tests.support.forwarder import Forwarder

__all__ = ["ddq_address"]

_numbers = itertools.count()


@pytest.fixture
def site(ddq_address, tmp_path):
    # This backend has no connections, which the garbage collector would close in a later test.
    (tmp_path / "results").mkdir()
    backend = f"file://{tmp_path}/results"
    with (
        SyncClient(ddq_address) as client,
        Site(tmp_path, client, f"ddq://{ddq_address}/shop{next(_numbers)}", backend) as site,
    ):
        yield site
        print(site.log)
    # These would otherwise live as long as the tests' process.
    while launcher._helpers:
        _, (path, process) = launcher._helpers.popitem()
        process.kill()
        process.communicate()
        launcher.remove_socket(path)
    for each in [*link._links]:
        each.close()


@pytest.fixture
def route(site, ddq_address):
    """A way to the server. ``url`` leads through it, and ``closed()`` is an outage.

    While it is ``muted()``, requests take effect, but their replies are lost.
    """
    host, _, port = ddq_address.rpartition(":")
    forwarder, run = Forwarder(Node(host, int(port))), site.client.run
    run(forwarder.start())
    forwarder.url = f"ddq://{forwarder.node}/{site.namespace}"

    @contextlib.contextmanager
    def closed():
        target, forwarder.target = forwarder.target, Node("127.0.0.1", 1)
        run(forwarder.cut())
        yield
        forwarder.target = target

    @contextlib.contextmanager
    def muted():
        forwarder.swallows = True
        yield
        forwarder.swallows = False
        run(forwarder.cut())

    forwarder.closed, forwarder.muted = closed, muted
    yield forwarder
    run(forwarder.stop())
