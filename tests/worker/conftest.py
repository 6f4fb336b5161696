"""The model uses the store and the silent log of the other simulations."""

import logging

import pytest

from tests.stateful.conftest import stateful_socket

__all__ = ["stateful_socket"]


@pytest.fixture(autouse=True)
def _quiet_simulations(request):
    """Silence the planned faults of a simulation. The other tests read the log."""
    if "stateful_socket" in request.fixturenames:
        logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)
