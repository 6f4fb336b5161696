"""Values of Django, DRF, SQLAlchemy, asyncpg, numpy and pendulum, compared with release 0.3.0."""

import json
import os
import subprocess
import sys

from chaos.systems.ddq.previous_release import wheel
from tools.repo import ROOT


def outcomes(path):
    command = [sys.executable, "-P", ROOT / "tests/compat/library_values.py"]
    return json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(path)}))


def test_what_0_3_delivered_equal_arrives_with_the_same_class_and_bytes():
    (version, old), (_, new) = outcomes(wheel("0.3.0")), outcomes(ROOT)
    assert version == "0.3.0"
    for name, outcome in new.items():
        if "which loses" in name:
            assert (outcome, old[name]["equal"]) == (None, False), name
        elif "by its items" in name:
            assert (outcome, outcome["repr"]) == (old[name], "{'a': '1'}"), name
        elif "crashed" in name:
            assert (outcome["equal"], old[name]) == (True, None), name
        else:
            assert outcome == old[name], name
            assert outcome["equal"], name
