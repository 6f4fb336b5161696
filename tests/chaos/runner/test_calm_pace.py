"""Only load from outside the run makes the calm phase longer and slower."""

import msgspec
import pytest

from chaos.history.waits import WaitSample
from chaos.runner.calm_pace import needed_stretch


@pytest.mark.parametrize("ddq_waits", [False, True])
@pytest.mark.parametrize(
    ("earlier", "recent", "stretch"), [(0.2, 1.9, 1), (2, 1.2, 2), (2, 0.5, 3), (None, None, 1)]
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
