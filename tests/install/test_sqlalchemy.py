"""The outbox enqueues and reads results on the old releases of SQLAlchemy 2 too."""

import os

import pytest

from tests.install.conftest import install, run
from tools.repo import ROOT

pytestmark = pytest.mark.timeout(900)


# 2.0.24 is the last release in which the copy of an async pool has a blocking lock.
@pytest.mark.parametrize("release", ["2.0.0", "2.0.24", "2.0.*"])
def test_results_work_with_every_pool(release, locked_python, tmp_path):
    install(locked_python, "--target", tmp_path, "--no-deps", f"sqlalchemy=={release}")
    options = {"cwd": ROOT, "env": os.environ | {"PYTHONPATH": str(tmp_path)}}
    version = run(locked_python, "-c", "import sqlalchemy as s; print(s.__version__)", **options)
    assert version.startswith(release.removesuffix("*"))
    # Importing 2.0.0 calls this deprecated function.
    known = "-Wignore:datetime.datetime.utcfromtimestamp:DeprecationWarning"
    run(locked_python, "-m", "pytest", "-q", known, "tests/outbox/test_pools.py", **options)
