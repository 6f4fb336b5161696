"""The image has another build of libfaketime than the process cluster."""

import subprocess
from pathlib import Path

import pytest

from chaos.clusters.process.fakeclock import FakeClock
from tests.chaos.clusters import timed_wait


@pytest.mark.parametrize("offset_ms", [-3_600_000, 0, 3_600_000])
def test_a_wait_on_the_monotonic_clock_lasts_its_time(tmp_path, offset_ms):
    clock = FakeClock(tmp_path / "api1.clock", Path("/usr/local/lib/libfaketime.so.1"))
    clock.shift(offset_ms)
    variables = [f"{name}={value}" for name, value in clock.environment().items()]
    docker = ["docker", "run", "--rm", "-i", "--network=none", "--entrypoint=timeout"]
    docker += [f"--volume={clock.file}:{clock.file}:ro", "ddq-chaos:local"]
    said = subprocess.check_output(
        [*docker, "60", "env", *variables, "python", "-"],
        input=Path(timed_wait.__file__).read_bytes(),
    )
    assert float(said) >= timed_wait.WAIT_S
