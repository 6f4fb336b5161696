"""Only slow cores and load from outside the run make the calm phase longer and slower."""

import msgspec
import pytest

from chaos.history.waits import WaitSample
from chaos.runner.calm_pace import needed_stretch


@pytest.mark.parametrize("ddq_waits", [False, True])
@pytest.mark.parametrize(
    ("earlier", "recent", "stretch"), [(0.2, 2.9, 1), (3, 1.2, 2), (3, 0.5, 3), (None, None, 1)]
)
def test_only_the_recent_outside_load_stretches_the_calm(
    earlier, recent, stretch, ddq_waits, tmp_path
):
    samples = []
    for at in range(0, 10_000, 50):
        spare = earlier if at < 5_000 else recent
        samples.append(WaitSample(at, "timer", "probe", at * ddq_waits, spare_cores=spare))
        samples.append(WaitSample(at, "server", "1", at * ddq_waits, 0))
    (path := tmp_path / "waits").write_bytes(msgspec.json.Encoder().encode_lines(samples))
    assert needed_stretch(path, 10_000) == stretch
    assert needed_stretch(path, 10_000, 1.5) == (min(stretch + 1, 3) if recent else 1)


@pytest.mark.parametrize(
    ("spare", "steps_ns", "stretch"),
    [
        pytest.param(3, [55] * 20, 1, id="whole cores"),
        pytest.param(2, [55] * 20, 2, id="two whole cores have no reserve"),
        pytest.param(3, [110] * 20, 2, id="shared cores"),
        pytest.param(3, [110] * 10 + [55] * 10, 2, id="shared until a moment ago"),
        pytest.param(3, [55] * 18 + [900] * 2, 1, id="outliers"),
        pytest.param(8, [110] * 20, 1, id="many shared cores"),
        pytest.param(1, [20] * 20, 2, id="a fast core still runs one process at a time"),
    ],
)
def test_a_slow_core_counts_as_part_of_a_core(spare, steps_ns, stretch, tmp_path):
    samples = [
        WaitSample(500 * n, "timer", "probe", 0, spare_cores=spare, loop_step_ns=step_ns)
        for n, step_ns in enumerate(steps_ns)
    ]
    (path := tmp_path / "waits").write_bytes(msgspec.json.Encoder().encode_lines(samples))
    assert needed_stretch(path, 10_000) == stretch
