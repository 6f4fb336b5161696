"""The defences that a search need not make decide, and the tests that challenge them instead."""

from __future__ import annotations

from chaos.simulation.defences.sites import Explanation

REASONS: tuple[Explanation, ...] = ()
