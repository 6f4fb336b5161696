"""The relay makes the same tasks of recorded rows as the code that wrote them."""

from tests.compat.recordings import OPENED, TODAY, assert_same, each_recording, report_of


@each_recording("outbox.json.xz")
def test_rows_are_listed_relayed_and_retried(recording, tmp_path):
    report = report_of(recording)
    steps = TODAY.at(OPENED).call("sample_app:relay_outbox", tmp_path / "db", report["sql"])
    for found, reported in zip(steps, report["steps"], strict=True):
        # A revision is the shard's sequence number, and the relay sends its batches concurrently.
        for name in (name for name in reported if name.startswith("task ")):
            del reported[name]["revision"]
        assert_same(found, reported)
    assert [each["state"] for name, each in steps[-1].items() if "row" in name] == ["SUPERSEDED"]
