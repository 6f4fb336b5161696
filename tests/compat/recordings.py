"""The data in recorded/, which has one folder for each recorded commit; see record.py."""

import json
import lzma
import tarfile
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.compat.version import Version
from tools.repo import ROOT

RECORDED = Path(__file__).with_name("recorded")
TODAY = Version("today", ROOT)

# Leases, deadlines and retention run out, so the data is written and opened at fixed times.
WRITTEN = datetime(2025, 1, 1, tzinfo=UTC)
OPENED = WRITTEN + timedelta(minutes=3)


def each_recording(pattern):
    """Parametrize a test's ``recording`` with the files that have such a name."""
    found = sorted(RECORDED.glob(f"*/{pattern}"))
    assert found, f"nothing is recorded as {pattern}"
    names = [f"{each.parent.name}/{each.name}" for each in found]
    return pytest.mark.parametrize("recording", found, ids=names)


def report_of(recording):
    """Return what the recorded code itself has reported about a file."""
    name = recording.name.partition(".")[0]
    return json.loads(lzma.decompress(recording.with_name(f"{name}.json.xz").read_bytes()))


def extract(recording, folder):
    with tarfile.open(recording) as archive:
        archive.extractall(folder, filter="data")
    return folder


def assert_same(found, reported):
    """Require the same entries with the same values. An entry may have gained fields."""
    assert not (odd := found.keys() ^ reported.keys()), f"lost or new: {sorted(odd)}"
    assert not (changed := [*changes(reported, found, "")]), "\n".join(changed)


def changes(old, new, path):
    if isinstance(old, dict) and isinstance(new, dict) and not path.endswith("/headers"):
        for name, value in old.items():
            yield from changes(value, new.get(name, "(missing)"), f"{path}/{name}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from changes(*pair, f"{path}/{index}")
    elif old != new:
        yield f"{path}: {old!r} became {new!r}"


def has_journal(content):
    """Return whether the recorded code could show the journal."""
    return any(name.startswith("journal ") for name in content)
