"""A task's whole way through `ddq dev`, its store and scheduler, and a worker; in `make test`."""


def test_a_delayed_task_is_delivered_and_a_cancelled_one_is_not(live, topic):
    live.ok("enqueue", topic, "tea", "--id", "cancelled")
    live.ok("cancel", topic, "cancelled")
    live.ok("enqueue", topic, "coffee", "--id", "kept", "--delay", "200ms")
    worked = live.ok("work", topic, "--print", "--count", "1")
    assert worked.out == f"{topic}/kept: coffee\n"
    assert "1 acked; none early" in worked.err
    assert live.ok("get", topic, "kept", "--json").documents[0]["state"] == "SUCCEEDED"
