"""Real Celery applications on ddq: `make test-celery-apps`. Needs PostgreSQL and the network."""

from pathlib import Path

import pytest

from tests.celery_apps.site import Site


def pytest_ignore_collect(config):
    """Leave these tests out, unless the command line names this folder or a file in it."""
    named = (config.invocation_params.dir / word for word in config.args)
    return not any(path.resolve().is_relative_to(Path(__file__).parent) for path in named) or None


@pytest.fixture
def site(packages, tmp_path):
    with Site(packages, tmp_path) as site:
        site.start_servers()
        yield site
    print(site.read("log"))
    assert not site.read("refused"), "the application tried to reach another server"
