"""What a search is asked to play. Imports nothing of ddq."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from chaos.simulation.draw import draw_plan
from chaos.simulation.plan import LOSING_DATA, Plan


class Request(msgspec.Struct, frozen=True):
    """Consecutive seeds, and what is changed in each simulation.

    Attributes:
        seeds_count, failovers_count: the search ends once it has reached both.
        faults: the numbers of the faults to keep; None keeps all.
        mutation: the name of the seeded mutation that the process runs with.
        stall: the process that stalls after each failover; see stalls.py.
        processes_count: how many seeds are played at once; 0 for one on each core.
        folder: where the files of the last simulation are saved.
        requires_defences: whether a defence that never decides, without a reason, fails the search.
    """

    seed: int
    seeds_count: int = 1
    failovers_count: int = 0
    faults: list[int] | None = None
    durability: str = "quorum"
    has_terms: bool = True
    mutation: str = ""
    stall: str = ""
    shrinks: bool = True
    verbose: bool = False
    folder: str = ""
    processes_count: int = 0
    requires_defences: bool = False

    def plan(self, seed: int) -> Plan:
        """Return the plan of one seed."""
        plan = draw_plan(seed)
        setup = replace(plan.setup, durability=self.durability, has_terms=self.has_terms)
        plan = replace(plan, setup=setup)
        if not self.has_terms:
            # Only `ddq node` survives the loss of a disk.
            faults = (fault for each in plan.rounds for fault in each.faults)
            plan = plan.only([fault.number for fault in faults if fault.kind not in LOSING_DATA])
        return plan if self.faults is None else plan.only(self.faults)

    def replay(self, plan: Plan) -> str:
        """Return the command that plays exactly this plan."""
        is_whole = plan == replace(self, faults=None).plan(plan.seed)
        options = ["--no-shrink" if is_whole else f"--faults={','.join(map(str, plan.numbers))}"]
        options += [] if self.has_terms else ["--no-terms"]
        options += [f"--mutation={self.mutation}"] if self.mutation else []
        options += [f"--stall={self.stall}"] if self.stall else []
        durability = "" if self.durability == "quorum" else f" DURABILITY={self.durability}"
        return f"make simulate SEED={plan.seed}{durability} ARGS='{' '.join(options)}'"
