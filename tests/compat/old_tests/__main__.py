"""Run some or all of the previous release's tests against this checkout."""

import argparse
import sys
import tempfile
from pathlib import Path

from tests.compat.old_tests import tree
from tests.compat.old_tests.selection import CHANGES, RELEASE, SUITES
from tests.compat.old_tests.verdict import problems

parser = argparse.ArgumentParser(prog="make compat-tests", description=__doc__)
parser.add_argument("targets", nargs="*", help="go, typescript, or a path or name of Python tests")
given = parser.parse_args().targets
with tempfile.TemporaryDirectory(prefix="ddq-old-") as folder:
    tree.build(Path(folder), RELEASE)
    suites = [given] if given else SUITES.values()
    found = [each for targets in suites for each in problems(Path(folder), targets, CHANGES)]
    sys.exit("\n".join(found) or 0)
