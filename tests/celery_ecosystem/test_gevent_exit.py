"""A process that gevent has patched still ends its helper."""

from tests.celery_broker.test_helper_process import assert_the_helper_is_reaped


def test_a_patched_process_reaps_its_helper(site):
    assert_the_helper_is_reaped(site, "from gevent import monkey; monkey.patch_all()")
