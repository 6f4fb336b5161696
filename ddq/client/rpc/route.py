"""Tells a proxy that has lost its route to ddq from a wrong address and from an unknown method.

gRPC reports all three as UNIMPLEMENTED. A server that lacks the method says so in its message, and
a wrong address has never worked.
"""

from __future__ import annotations

from ddq.client.rpc.status import NO_DETAILS, Failure
from ddq.errors import Unimplemented

_ROUTE_LOST = "route_lost"


class Route:
    """The way to the servers, shared by a client and its duplicates.

    Attributes:
        has_worked: a call has succeeded.
    """

    def __init__(self) -> None:
        self.has_worked = False

    def classify(self, failure: Failure) -> Failure:
        """Return the failure, made retryable if it shows that the route is lost."""
        said = failure.error.message
        # Envoy turns its own 404 into a gRPC status without a message.
        is_from_proxy = "http2 header with status: 404" in said or said == NO_DETAILS
        if not (self.has_worked and is_from_proxy and isinstance(failure.error, Unimplemented)):
            return failure
        error = Unimplemented(
            "a proxy has no route to ddq (HTTP 404); if this lasts, check the proxy's routes",
            metadata={_ROUTE_LOST: "true"},
        )
        return Failure(error, definite=True, repeatable=True, from_proxy=True)


def is_route_lost(error: BaseException) -> bool:
    """Return whether the error is an outage, although its type is Unimplemented."""
    return isinstance(error, Unimplemented) and _ROUTE_LOST in error.metadata
