"""A few seeds of `make simulate`."""

import pytest

from chaos.simulation.draw import draw_plan
from chaos.simulation.run import play
from tests.profiles import seeds


def is_cheap(seed):
    setup = draw_plan(seed).setup
    return setup.hosts_count == 3 and setup.down_after_s == 1 and setup.copy_s < 1


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [*filter(is_cheap, seeds(50))][:3])
def test_a_random_plan_breaks_no_rule(engine, tmp_path, seed):
    outcome = play(engine, draw_plan(seed), tmp_path)
    assert not outcome.findings, f"{outcome.findings[0]}; see `make simulate SEED={seed}`"
