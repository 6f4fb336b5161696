"""The harness's procedures move the master as the manual says."""

from unittest import mock

from chaos.faults.operator.rolling import coordinate_failover


async def test_all_replicas_are_in_sync_before_and_after_a_coordinated_failover():
    cluster = mock.AsyncMock()
    await coordinate_failover(cluster)
    steps = [name for name, *_ in cluster.method_calls if name != "until_master"]
    assert steps == ["wait_until_in_sync", "failover", "wait_until_in_sync"]
