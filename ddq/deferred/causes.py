"""Classify the error of a request, for a task's commit and for the outbox's relay."""

import enum

from ddq import errors
from ddq.client import OnConflict
from ddq.client.rpc.status import is_route_lost
from ddq.deferred.requests import Request
from ddq.deferred.series import has_timed_out


class Cause(enum.Enum):
    """The reason why a request has failed."""

    OUTAGE = enum.auto()
    """The queue or the topic cannot take the request at the moment."""
    SETUP = enum.auto()
    """An operator has to fix the credentials, or upgrade a server."""
    STATE = enum.auto()
    """The stored task is in a state that may change, or the error gives no reason."""
    TAKEN_ID = enum.auto()
    """Another task has the id."""
    REQUEST = enum.auto()
    """The queue will never accept this request."""

    @property
    def retries_task(self) -> bool:
        """Whether another attempt, which repeats the committed transaction, may succeed."""
        return self in {Cause.OUTAGE, Cause.STATE}

    @property
    def retries_row(self) -> bool:
        """Whether an outbox row keeps waiting.

        Unlike a task, a row repeats no work, so it can wait for an operator. A row does not wait
        for a task's state, because it would hold up a later cancel of that task.
        """
        return self in {Cause.OUTAGE, Cause.SETUP}


_CAUSES: dict[type, Cause] = {
    errors.RequestExpired: Cause.OUTAGE,
    errors.TopicFull: Cause.OUTAGE,
    errors.TopicNotFound: Cause.OUTAGE,
    errors.PermissionDenied: Cause.SETUP,
    errors.Unauthenticated: Cause.SETUP,
    errors.Unimplemented: Cause.SETUP,
    errors.UpgradeRequired: Cause.SETUP,
    errors.RevisionMismatch: Cause.STATE,
    errors.TaskLeased: Cause.STATE,
    errors.TaskReady: Cause.STATE,
    errors.TaskIdConflict: Cause.TAKEN_ID,
    errors.WrongFunction: Cause.TAKEN_ID,
    errors.OptionIgnored: Cause.REQUEST,
}


def cause_of(request: Request, error: Exception) -> Cause:
    """Return the reason why a request has failed with this error."""
    if not isinstance(error, errors.DdqError):
        return Cause.STATE
    needs_scheduled = request.task and request.task.on_conflict == OnConflict.REPLACE_IF_SCHEDULED
    # A ready task runs next, so a later request would be too late as well.
    is_late = needs_scheduled and isinstance(error, errors.TaskReady)
    if is_late or (isinstance(error, errors.TopicFull) and errors.OVERSIZED in error.metadata):
        return Cause.REQUEST
    if has_timed_out(error) or is_route_lost(error):
        return Cause.OUTAGE
    return _CAUSES.get(type(error), Cause.REQUEST if error.definite else Cause.STATE)
