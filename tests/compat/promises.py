"""The releases, and the Python names of each that a later version must keep (ADR 002)."""

from tests.compat.differences import lost

RELEASES = (
    "77e4862", "080dfe2", "f39a168", "522d390d", "6a04e9e2", "0d9d3b04", "ed49891f", "844f9fa6",
    "81ad0c33",
)  # fmt: skip
LAST_WITH_FROZEN_INTERNALS = "81ad0c33"
"""The manuals up to this release promised every import path. A new release does not change this."""

# Parts of the implementation that have no successor. No package exported them, no page named them,
# and no method of JobStore took or returned them.
REMOVED_INTERNALS = {
    "ddq.cli.running": "told_of_metrics",
    "ddq.client.batch": "BatchAnswer BatchOutcome BatchReply DatedExchange NoAnswer Resumed are_ok "
    "failure_of is_ok is_one_batch run_batch",
    "ddq.client.calls": "Deadline Failed",
    "ddq.client.coalesce": "Attempt Form",
    "ddq.client.new_tasks": "enqueued_results",
    "ddq.client.storetime": "Asked",
    "ddq.metrics": "Alert",
    "ddq.server.delivery.patience": "FAILURES_MAX_COUNT MaySkip Patience Query Route",
    "ddq.server.delivery.retry_notes": "RetryNotes",
    "ddq.server.delivery.shard_query": "is_broken_connection",
    "ddq.server.methods": "Malformed",
    "ddq.wire": "enqueue_result leased_task",
}

# Each is a whole line of the report, so that it excuses no other change of the same name.
INTENDED_CHANGES = (
    # redrive([]) redrove every task, which was a wrong result; the default changed with that.
    "public ddq.client.Client members redrive: default of task_ids: () -> None",
    "public ddq.client.SyncClient members redrive: default of task_ids: () -> None",
    # A worker computes its prefetch by default; 0 and other numbers keep their meanings.
    "public ddq.worker.Worker: default of prefetch: 0 -> None",
    # In the first release, the worker itself set this attribute. It has been a property since.
    "public ddq.worker.Job members lost writable: missing",
)


def api_changes(old_api, new_api):
    """List the changes that break a program, given two results of the probe `public_api`."""
    changes = lost(old_api, new_api, "public")
    return [change for change in changes if change not in INTENDED_CHANGES]


def lost_import_paths(old, new, releases=RELEASES):
    """List the import paths that a release has promised, and that a new version lacks."""
    if releases.index(old.name) > releases.index(LAST_WITH_FROZEN_INTERNALS):
        return []
    promised = {
        path: sorted(set(names) - set(REMOVED_INTERNALS.get(path, "").split()))
        for path, names in old.probe_names("import_paths").items()
    }
    return new.probe_names("missing_paths", promised)
