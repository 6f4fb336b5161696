"""A run's cleanup, on an engine that refuses to remove a network."""

import contextlib
from unittest import mock

import docker.errors
import pytest

from chaos.clusters import ClusterError
from chaos.clusters.docker.engine import Engine, remove

IN_USE = "error while removing network: network net id 9bcf has active endpoints"


async def remove_with(explanation, containers, reload=None):
    network, volume, client = mock.Mock(attrs={"Containers": containers}), mock.Mock(), mock.Mock()
    network.name, volume.name = "net", "disk"
    network.remove.side_effect = docker.errors.APIError("403", explanation=explanation)
    network.reload.side_effect = reload
    client.containers.list.return_value = []
    client.networks.list.return_value = [network]
    client.volumes.list.return_value = [volume]
    with (
        mock.patch("docker.from_env", return_value=client),
        contextlib.closing(Engine(1)) as engine,
    ):
        return await remove(engine, engine.labels)


async def test_a_miscounted_network_is_reported_and_fails_no_run(caplog):
    assert await remove_with(IN_USE, {}) == ["volume disk"]
    assert "network net, and cannot remove it. Restart the Docker engine" in caplog.text


@pytest.mark.parametrize(("explanation", "containers"), [(IN_USE, {"id": {}}), ("no space", {})])
async def test_any_other_refusal_is_an_error(explanation, containers):
    with pytest.raises(ClusterError, match=explanation):
        await remove_with(explanation, containers)


async def test_another_run_may_remove_the_network_meanwhile():
    gone = docker.errors.NotFound("network net not found")
    assert await remove_with(IN_USE, {}, reload=gone) == ["network net", "volume disk"]
