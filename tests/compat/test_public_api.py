"""No change of the public API goes unnoticed."""

import difflib

from tests.compat.public_api import SNAPSHOT, snapshot


def test_the_snapshot_shows_todays_api():
    saved, today = SNAPSHOT.read_text(encoding="utf-8").splitlines(), snapshot().splitlines()
    changes = "\n".join(difflib.unified_diff(saved, today, "saved", "today", lineterm="", n=0))
    assert not changes, f"{changes}\nIf ADR 002 allows these changes, run `make gen`."
