"""A machine that is short of CPU just before the calm phase gets a longer and slower calm."""

import msgspec
import pytest

from chaos.history.waits import WaitSample
from chaos.runner.calm_pace import needed_stretch


@pytest.mark.parametrize(
    ("waiting_from_s", "waiting_to_s", "stretch"), [(0, 5, 1), (7.5, 10, 2), (0, 10, 3)]
)
def test_only_the_recent_cpu_waits_stretch_the_calm(
    waiting_from_s, waiting_to_s, stretch, tmp_path
):
    def waited_ms(at_ms):
        return int(min(max(at_ms / 1_000, waiting_from_s), waiting_to_s) * 1_000)

    samples = [WaitSample(at, "server", "1", waited_ms(at), 0) for at in range(0, 10_000, 50)]
    (path := tmp_path / "waits").write_bytes(msgspec.json.Encoder().encode_lines(samples))
    assert needed_stretch(path, 10_000) == stretch
