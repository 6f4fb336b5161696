"""The outbox enqueues and reads results on the old releases of SQLAlchemy 2 too."""

import os
import sys

import pytest

from tests.install.test_environments import install, run
from tools.repo import ROOT

pytestmark = pytest.mark.timeout(900)


# 2.0.24 is the last release in which the copy of an async pool has a blocking lock.
@pytest.mark.parametrize("release", ["2.0.0", "2.0.24", "2.0.*"])
def test_results_work_with_every_pool(release, tmp_path):
    install(sys.executable, "--target", tmp_path, "--no-deps", f"sqlalchemy=={release}")
    options = {"cwd": ROOT, "env": os.environ | {"PYTHONPATH": str(tmp_path)}}
    version = run(sys.executable, "-c", "import sqlalchemy as s; print(s.__version__)", **options)
    assert version.startswith(release.removesuffix("*"))
    run(sys.executable, "-m", "pytest", "-q", "tests/outbox/test_pools.py", **options)
