"""The effect of every error on the task whose commit made the request, and on an outbox row."""

import pytest

from ddq import errors
from ddq.app.commit import _fail
from ddq.client import NewTask, OnConflict
from ddq.deferred.requests import Request, kind_of
from ddq.outbox.relay import _after_failure
from ddq.testing import make_job
from ddq.worker import DeadLetter

EFFECTS = {
    ("retried", "waiting"): """TopicNotFound RequestExpired ResourceExhausted TopicFull StoreFull
        Overloaded TopicChanged Unavailable StoreUnreachable NotEnoughReplicas WriteOutcomeUnknown
        RollbackDetected ClockUnsafe OutcomeUnknown TransportError NotConnected""",
    ("retried", "rejected"): "TaskReady TaskLeased RevisionMismatch StoreMalformed DdqError",
    ("dead", "waiting"): "Unauthenticated PermissionDenied Unimplemented UpgradeRequired",
    ("dead", "rejected"): """InvalidArgument PayloadTooLarge NotFound TaskNotFound AlreadyExists
        TopicExists FailedPrecondition LeaseLost SnoozeLimit TaskFinished TaskNotDead Aborted
        OptionIgnored""",
    ("acked", "rejected"): "TaskIdConflict WrongFunction",
}


def effects(error, mode=OnConflict.REPLACE_IF_FINISHED):
    task, job = NewTask(on_conflict=mode), make_job(b"")
    request = Request("shop", kind_of(task), "a", task=task)
    _fail(job, request, error)
    verdict = {type(None): "acked", DeadLetter: "dead"}.get(type(job.failure), "retried")
    return verdict, _after_failure(request, error)[0]


def test_every_error_class():
    found = {each.__name__: effects(each("no")) for each in errors.BY_REASON.values()}
    assert found == {name: pair for pair, names in EFFECTS.items() for name in names.split()}


@pytest.mark.parametrize(
    ("error", "mode", "expected"),
    [
        (errors.TopicFull("", metadata={errors.OVERSIZED: "true"}), "FAIL", ("dead", "rejected")),
        (errors.Unimplemented("", metadata={"route_lost": "true"}), "FAIL", ("retried", "waiting")),
        (errors.TaskReady(""), "REPLACE_IF_SCHEDULED", ("dead", "rejected")),
    ],
)
def test_details_that_change_the_effect(error, mode, expected):
    assert effects(error, OnConflict[mode]) == expected
