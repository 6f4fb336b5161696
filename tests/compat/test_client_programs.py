"""The Go and TypeScript examples of a release build and run with today's libraries."""

import asyncio
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.eventually import eventually
from ddq.client import Client, TaskState
from tests.compat.previous import by_age
from tests.compat.version import TIMEOUT_S, Version
from tools.repo import ROOT

pytestmark = pytest.mark.timeout(900)

RELEASES = ("522d390d", "6a04e9e2", "0d9d3b04", "ed49891f", "844f9fa6", "81ad0c33")
NEW = Version("new", ROOT, Path(sys.executable))
# The lock files are updated, as in any upgrade of a dependency.
BUILDS = {
    "go": "go build -mod=mod -buildvcs=false -o dist/ ./...",
    "typescript": "npm install && npm run build",
}


def build(release, language, folder):
    """Return the commands of the release's producer and worker."""
    for tool in ("go",) if language == "go" else ("node", "npm"):
        assert shutil.which(tool), f"{tool} is missing; make compat needs Go, Node and npm"
    archive = subprocess.run(
        ["git", "archive", release, f"examples/{language}"],
        cwd=ROOT,
        capture_output=True,
        check=False,
    )
    assert archive.returncode == 0, f"{archive.stderr.decode()}Run: git fetch --unshallow"
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    built = shutil.ignore_patterns("dist", "build", "node_modules")
    shutil.copytree(ROOT / "clients" / language, folder / "clients" / language, ignore=built)
    example = folder / "examples" / language
    settings = "export npm_config_audit=false npm_config_prefer_offline=true"
    subprocess.run(["sh", "-c", f"{settings}; {BUILDS[language]}"], cwd=example, check=True)
    return [
        [example / "dist" / name] if language == "go" else ["node", example / f"dist/{name}.js"]
        for name in ("producer", "worker")
    ]


async def until_succeeded(address, working):
    async with Client(address, timeout_s=TIMEOUT_S) as client:

        async def has_succeeded():
            assert working.poll() is None, "the worker exited"
            return (await client.get_task("jobs", "a")).state is TaskState.SUCCEEDED

        await eventually(has_succeeded, TIMEOUT_S, "the task did not succeed")


@pytest.mark.parametrize("language", BUILDS)
@pytest.mark.parametrize("release", [by_age(each) for each in RELEASES])
def test_released_examples_build_and_run_a_task(release, language, tmp_path):
    producer, worker = build(release, language, tmp_path)
    with NEW.serving(tmp_path / "data") as (address, _):
        env = NEW.options()["env"] | {"DDQ_ADDRESS": address}
        subprocess.run([*producer, "jobs", "a", "0"], env=env, timeout=TIMEOUT_S, check=True)
        with subprocess.Popen([*worker, "jobs"], env=env) as working:
            try:
                asyncio.run(until_succeeded(address, working))
                working.terminate()
                assert working.wait(TIMEOUT_S) == 0
            finally:
                working.kill()
