"""Send a series of requests while the caller waits, and limit that wait during an outage."""

import time
from collections.abc import Sequence

from ddq.client import Client
from ddq.client.rpc.call import DEFAULT_TIMEOUT_S
from ddq.deferred.order import steps
from ddq.deferred.outcomes import Outcome
from ddq.deferred.requests import Request
from ddq.deferred.step import send_step
from ddq.errors import DdqError, OptionIgnored, OutcomeUnknown

SPARE_MAX_S = 1.0
"""After a request has timed out, the failures of the other requests share this time."""
_ATTEMPT_MIN_S = 0.01


class RequestSeries:
    """The requests of one commit, or of one ``App.enqueue_many``.

    Args:
        follows: see ``send_step``.
    """

    def __init__(self, *, follows: bool) -> None:
        self._follows = follows
        # By address, the seconds that are left after a request has timed out.
        self._spare_s: dict[str, float] = {}

    async def send(self, requests: Sequence[Request], client: Client) -> list[Outcome]:
        """Try every request, and return the outcomes in order."""
        outcomes: dict[int, Outcome] = {}
        for step in steps(requests):
            found = await self._send_step([requests[position] for position in step], client)
            outcomes.update(zip(step, found, strict=True))
        return [outcomes[position] for position in range(len(requests))]

    async def _send_step(self, requests: list[Request], client: Client) -> Sequence[Outcome]:
        given = {request.timeout_s for request in requests}
        timeout_s = max(DEFAULT_TIMEOUT_S if each is None else each for each in given)
        address = client.address
        if (spare_s := self._spare_s.get(address)) is not None:
            if spare_s < _ATTEMPT_MIN_S:
                text = f"not sent, so it had no effect; an earlier request to {address} timed out"
                return [DdqError(text) for _ in requests]
            # Still tried, since the cause may be a single full topic, or may be over.
            timeout_s = min(timeout_s, spare_s)
        started_s = time.monotonic()
        outcomes = await send_step(client, requests, timeout_s, follows=self._follows)
        if any(map(has_timed_out, outcomes)):
            used_s = time.monotonic() - started_s
            first_s = min(SPARE_MAX_S, timeout_s / 4)
            self._spare_s[address] = first_s if spare_s is None else spare_s - used_s
        return outcomes


def has_timed_out(outcome: Outcome) -> bool:
    """Return whether this is an error that the client retries until its timeout."""
    if not isinstance(outcome, DdqError):
        return False
    is_unknown = isinstance(outcome, OutcomeUnknown) and not isinstance(outcome, OptionIgnored)
    return is_unknown or outcome.repeatable
