"""The checks of test_releases.py fail for a public name, and pass for a new internal name."""

import random
import re
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from tests.compat import mutations
from tests.compat.promises import (
    LAST_WITH_FROZEN_INTERNALS,
    RELEASES,
    api_changes,
    lost_import_paths,
)
from tests.compat.python_names import PUBLIC_MODULES
from tests.compat.version import StepError, Version, unpack
from tests.profiles import seeds
from tools.python_api import DESCRIBED_ELSEWHERE, PACKAGES
from tools.repo import ROOT

CHECKOUT = Version("new", ROOT, Path(sys.executable))


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """Return a release to edit, since its text never changes."""
    return unpack(LAST_WITH_FROZEN_INTERNALS, tmp_path_factory.mktemp("release"), "ddq")


@pytest.fixture(scope="module")
def release_api(release):
    return release.probe_names("public_api")


def edited(version, folder, edits):
    """Return a copy of a version. Each edit is (files in ddq/, pattern, replacement)."""
    shutil.copytree(version.root / "ddq", folder / "ddq")
    for files, pattern, replacement in edits:
        texts = {file: file.read_text() for file in (folder / "ddq").glob(files)}
        assert any(re.search(pattern, text) for text in texts.values()), (files, pattern)
        for file, text in texts.items():
            file.write_text(re.sub(pattern, replacement, text))
    return Version(folder.name, folder.resolve(), version.python)


def test_every_module_of_the_reference_is_described(release_api):
    assert {*PUBLIC_MODULES} == {*PACKAGES, *DESCRIBED_ELSEWHERE}
    described = {re.sub(r"(\.\w+_pb2\w*)?\.\w+$", "", path) for path in release_api}
    assert described == {*PUBLIC_MODULES}


BREAKS = {
    "App members enqueue_many: parameter raise_errors": ("app/*.py", "raise_errors", "strict"),
    "SQLAlchemyOutbox: parameter engine": ("outbox/sqlalchemy.py", "engine: Any =", "db: Any ="),
    "DjangoOutbox: parameter aliases": ("outbox/django/adapter.py", r", \*aliases: str", ""),
    "members options: parameter due": ("app/function.py", r"\n    due: datetime \| None\n", "\n"),
    "members task: parameter key_limit": ("task_options.py", r"\n    key_limit: .*", ""),
    "TaskFunction members __call__": ("app/function.py", "def __call__", "def call"),
    "App members topic": ("app/application.py", r"self\.topic\b", "self.name"),
    "CancelResult members RUNNING value": ("app/function.py", '"running"', '"leased"'),
    "Queue members client": ("testing/queue.py", r"\n    client: ", "\n    connection: "),
    "ddq.testing.ddq_queue": ("testing/__init__.py", ', "ddq_queue"', ""),
    "SyncClient members __exit__": ("client/sync.py", "def __exit__", "def _exit"),
    "Worker: default of prefetch": ("worker/worker.py", r"( prefetch: .*= )None", r"\g<1>5"),
    "TaskLeased bases": ("errors.py", r"TaskLeased\(\w+\)", "TaskLeased(DdqError)"),
    "queue_app: parameter backend": ("django_tasks/backend.py", r"\*, backend:", "*, alias:"),
    "tracing.enable: parameter provider": ("telemetry/tracing.py", r"\(provider:", "(source:"),
    "DelayQueueServiceStub members Ack": ("v1/*_grpc.py", r"self\.Ack =", "self.Done ="),
}


def test_a_change_of_the_public_api_fails(release, release_api, tmp_path):
    changed = edited(release, tmp_path, BREAKS.values())
    changes = "\n".join(api_changes(release_api, changed.probe_names("public_api")))
    assert [each for each in BREAKS if each not in changes] == [], changes


def test_a_public_module_that_cannot_be_imported_fails(release, tmp_path):
    broken = edited(release, tmp_path, [("django_tasks/ids.py", r"\Z", "import absent\n")])
    with pytest.raises(StepError, match="No module named 'absent'"):
        broken.probe_names("public_api")


def test_an_internal_name_of_a_frozen_release_stays(release, tmp_path):
    renames = [("app/*.py", "check_task", "check"), ("django_tasks/*.py", "time_of", "time")]
    assert sorted(lost_import_paths(release, edited(release, tmp_path, renames))) == [
        "ddq.app.limits.check_task",
        "ddq.django_tasks.ids.time_of",
    ]


HELPERS = """
def helper_a(helper_b): ...
class HelperC:
    def helper_d(self): ...
"""
NEW_METHOD = """
class HelperE: ...
class HelperF:
    def count(self): ...
class App(HelperE):
    def _helper_g(self): ...
    def added(self, helper_h, /, *helper_i, first=HelperE()) -> HelperF: ...
"""
ADDITIONS = [
    *((file, r"\Z", HELPERS) for file in ("app/limits.py", "errors.py", "telemetry/tracing.py")),
    ("app/application.py", r"\nclass App:", NEW_METHOD),
]


def test_a_later_release_promises_only_its_public_names(release, release_api, tmp_path):
    following = edited(release, tmp_path / "following", ADDITIONS)
    following_api = following.probe_names("public_api")
    assert api_changes(release_api, following_api) == []

    renames = [("**/*.py", r"(helper_[a-i]|Helper[C-F])\b", r"\1x")]
    renames += [("app/application.py", r"def count\(", "def size(")]
    renamed = edited(following, tmp_path / "renamed", renames)
    assert lost_import_paths(following, renamed, (*RELEASES, following.name)) == []
    # A program reaches this method through App.added, although no module exports its class.
    (change,) = api_changes(following_api, renamed.probe_names("public_api"))
    assert change.endswith("App members added result count: missing")


def unnoticed(version, api, batch):
    """Return the mutations that the check does not name. One probe tries many of them."""
    with tempfile.TemporaryDirectory() as name:
        mutations.apply(version.root, batch, folder := Path(name).resolve())
        try:
            mutated = Version("mutated", folder, version.python).probe_names("public_api")
        except StepError:
            mutated = None
    if mutated is not None:
        changes = api_changes(api, mutated)
        return [each for each in batch if not any(map(each.is_named_in, changes))]
    # A mutation that breaks an import fails the check too, but hides the other mutations.
    halves = (batch[::2], batch[1::2]) if len(batch) > 1 else ()
    return [each for half in halves for each in unnoticed(version, api, half)]


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", seeds(2))
def test_random_changes_of_the_checkouts_api_fail(seed):
    every = [*mutations.mutations(ROOT, PUBLIC_MODULES)]
    assert {each.export.rpartition(".")[0] for each in every} == {*PUBLIC_MODULES} - {"ddq.v1"}
    batch = {(each.file, each.line): each for each in random.Random(seed).sample(every, 60)}
    assert unnoticed(CHECKOUT, CHECKOUT.probe_names("public_api"), [*batch.values()]) == []
