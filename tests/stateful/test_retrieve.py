"""The model of Retrieve under failing masters holds, and each of its rules catches a bug."""

from unittest.mock import AsyncMock

import pytest
from hypothesis import Phase, settings
from hypothesis.stateful import run_state_machine_as_test

from tests.profiles import LONG
from tests.stateful.retrieve_machine import RetrieveMachine

pytestmark = [pytest.mark.slow, LONG]


@pytest.mark.search
def test_retrieves_keep_their_rules_while_masters_fail():
    run_state_machine_as_test(RetrieveMachine)


@pytest.mark.parametrize(
    ("rule", "name", "bug"),
    [
        (1, "claim.Claim.acquire", AsyncMock(return_value=True)),
        (2, "offers.Offers.withdraw", lambda *_: None),
        (3, "recall._has_other_work", lambda *_: False),
        (4, "fetch.QueryResults.error", None),
    ],
)
def test_a_planted_bug_breaks_its_rule(monkeypatch, rule, name, bug):
    monkeypatch.setattr(f"ddq.server.delivery.{name}", bug)
    search = settings(
        max_examples=2_000, phases=[Phase.generate], derandomize=True, report_multiple_bugs=False
    )
    with pytest.raises(AssertionError, match=f"rule {rule}"):
        run_state_machine_as_test(RetrieveMachine, settings=search)
