"""Builds broken Go clients, which the suite must reject."""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass
from pathlib import Path

from chaos.clusters import ClusterError

RECOVERY_LIMIT_S = 25.0
"""The intact client recovers from a fault within 15 s; the full limit would prolong the suite."""


@dataclass(frozen=True)
class Mutant:
    """A change of one file of clients/go, and the failure that it must cause."""

    name: str
    file: str
    old: str
    new: str
    situation: str
    failure: str
    imports: str = ""

    def build(self, driver: Path, folder: Path) -> list[str]:
        """Return the command of the Go driver at ``driver``, rebuilt with the change."""
        driver = driver.resolve()  # Go ignores an overlay whose path has a symbolic link.
        source = driver.parents[1] / self.file
        if (text := source.read_text()).count(self.old) != 1:
            raise ClusterError(
                f"clients/go/{self.file} has changed; update {self.name} in {__file__}"
            )
        program, changed, overlay = (folder / f"{self.name}{end}" for end in ("", ".go", ".json"))
        text = text.replace("import (", f"import ({self.imports}")
        changed.write_text(text.replace(self.old, self.new))
        overlay.write_text(json.dumps({"Replace": {str(source): str(changed)}}))
        flags = ["-buildvcs=false", "-ldflags=-s -w", f"-overlay={overlay}", f"-o={program}"]
        subprocess.run(["go", "build", *flags, "."], cwd=driver.parent, check=True)
        return [str(program)]


MUTANTS = (
    Mutant(
        "go-without-keepalive",
        "connect.go",
        "Time: 10 * time.Second",
        "Time: time.Hour",
        "silent-connection",
        "no `result` for after",
    ),
    Mutant(
        "go-without-extension",
        "run.go",
        "time.AfterFunc(l.untilJoin(),",
        "time.AfterFunc(time.Hour,",
        "long-handler",
        "the lease expired",
    ),
    Mutant(
        "go-with-fixed-not-after",
        "fetch.go",
        "RequestId: rand.Text(),",
        "RequestId: rand.Text(), NotAfter: timestamppb.New(time.Now().Add(5 * time.Minute)),",
        "long-outage",
        "after did not become SUCCEEDED",
        imports='"google.golang.org/protobuf/types/known/timestamppb"',
    ),
    Mutant(
        "go-without-release",
        "prefetch.go",
        "100 * time.Millisecond",
        "time.Hour",
        "prefetch-slow-handler",
        "did not release the waiting tasks",
    ),
)
