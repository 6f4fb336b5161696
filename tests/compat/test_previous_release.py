"""Earlier releases come from the git history."""

import subprocess

import pytest

from chaos.clusters import ClusterError
from chaos.systems.ddq import previous_release
from tools.repo import ROOT


def test_a_shallow_clone_runs_each_release_after_the_advised_command(tmp_path, monkeypatch):
    clone = ["git", "clone", "--quiet", "--depth=1", "--no-checkout", ROOT.as_uri(), tmp_path]
    subprocess.run(clone, check=True)
    monkeypatch.setattr(previous_release, "_ROOT", tmp_path)
    with pytest.raises(ClusterError, match="git fetch --unshallow") as caught:
        previous_release.wheel("0.6.0")
    subprocess.run(str(caught.value).split("`")[1].split(), cwd=tmp_path, check=True)
    for version in previous_release.COMMITS:
        said = subprocess.check_output(previous_release.released(["--version"], version), text=True)
        source, _, rest = said.partition("\n")
        assert str(previous_release.wheel(version)) in source
        assert version in rest
