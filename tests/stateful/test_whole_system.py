"""A few seeds of `make simulate`."""

import pytest

from chaos.simulation.plan import draw_plan
from chaos.simulation.run import play
from tests.profiles import seeds


@pytest.mark.parametrize("seed", seeds(3))
def test_a_random_plan_breaks_no_rule(engine, tmp_path, seed):
    outcome = play(engine, draw_plan(seed), tmp_path)
    assert not outcome.findings, f"{outcome.findings[0]}; see `make simulate SEED={seed}`"
