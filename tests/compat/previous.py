"""The gate of CI tests the previous release, and leaves the older ones to the long tests."""

import pytest

from chaos.systems.ddq.previous_release import COMMITS
from tests.compat.old_tests.selection import RELEASE


def by_age(release, *values):
    """Return the test case of a commit or a version. The case is long unless it is of RELEASE."""
    is_previous = COMMITS.get(release, release) == RELEASE
    return pytest.param(release, *values, marks=() if is_previous else pytest.mark.long)
