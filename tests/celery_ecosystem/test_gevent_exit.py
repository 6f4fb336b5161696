"""A process that gevent has patched still ends its helper."""

from tests.celery_broker.test_helper_process import assert_the_helper_is_reaped


def test_a_patched_process_reaps_its_helper(site):
    assert_the_helper_is_reaped(site, "from gevent import monkey; monkey.patch_all()")


def test_a_gevent_worker_exits_without_a_traceback(site):
    worker = site.worker(pool="gevent")
    assert site.send("add", 1, 2).get(timeout=60, interval=0.05) == 3
    worker.terminate()
    assert worker.wait(60) == 0
    assert "Traceback" not in site.log
