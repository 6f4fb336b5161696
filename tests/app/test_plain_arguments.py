"""The shortcut for JSON's own types gives the same results as the full comparison."""

from hypothesis import example, given
from hypothesis import strategies as st

from ddq.app.arguments.payload import ArgumentError, Codec


def function(count: int, share: float, text: str, flag: bool): ...


QUICK, FULL = Codec("f", function), Codec("f", function, variadic=True)


def outcome(codec, args):
    try:
        return codec.encode(args, {})
    except ArgumentError as error:
        return str(error)


@given(
    st.tuples(st.integers() | st.booleans(), st.floats() | st.integers(), st.text(), st.booleans())
)
@example((0, 0.0, "\ud800", True))
def test_the_shortcut_changes_no_payload_and_no_error(args):
    assert outcome(QUICK, args) == outcome(FULL, args)


def test_an_integer_that_no_worker_can_parse_is_rejected():
    assert isinstance(outcome(QUICK, (10**4300, 0.0, "", True)), str)
    longest = -(10**4299), 0.0, "", True
    assert outcome(QUICK, longest) == outcome(FULL, longest)
