"""A real server plays every pair of the revivals, and the checkers see a duplicate's effect."""

from functools import partial

import pytest

from chaos.history.recorder import Recorder
from chaos.workloads import revivals
from ddq.client import Client
from tests.chaos.workloads.crews import anomalies_of


class Forgetful:
    """A client whose duplicates look new, as they do to a store that keeps no record of them."""

    def __init__(self, client):
        self._client = client

    def __getattr__(self, name):
        return lambda *given, **_: getattr(self._client, name)(*given)


@pytest.mark.parametrize("forgets", [False, True])
async def test_a_duplicate_with_an_effect_is_found(forgets, server, tmp_path, monkeypatch):
    monkeypatch.setattr(revivals, "LONG_TIMEOUT_S", 60.0)
    monkeypatch.setattr(revivals, "DUPLICATE_TIMEOUT_S", 30.0)
    rounds = [
        partial(revivals.play_pair, state=state, request=request)
        for state, request in revivals.PAIRS
    ]
    async with Client(server.address) as client:
        if forgets:
            monkeypatch.setattr(Recorder, "unrecorded", Forgetful(client))
        summaries = await anomalies_of(rounds, server, client, tmp_path)
    assert bool(summaries) == forgets, summaries
