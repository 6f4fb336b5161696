"""Many hung handlers do not flood the log of a child of --processes."""

from unittest import mock

from ddq.processes.work.child import Assignment, ParentLink


def test_the_stacks_are_printed_once(capfd):
    with mock.patch("ddq.processes.work.child.threading"):
        link = ParentLink(mock.Mock(), 1, Assignment([], 30))
    link.attach(mock.Mock(observers=[]))
    link.hung(mock.Mock())
    link.hung(mock.Mock())
    assert capfd.readouterr().err.count("Current thread") == 1
