"""The fixture that simulations need."""

import logging

import pytest


@pytest.fixture(scope="session")
def shared_engine():
    from chaos.simulation.store.engine import started_engine

    with started_engine() as engine:
        yield engine


@pytest.fixture
def engine(shared_engine):
    """Yield the real Valkey that runs the scripts. The planned faults are not logged."""
    logging.disable()
    yield shared_engine
    logging.disable(logging.NOTSET)
