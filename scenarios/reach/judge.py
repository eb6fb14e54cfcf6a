"""Decides whether the simulator catches a mutant within a budget of CPU time."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from reach.simulator import Run

CAUGHT = ("violation", "panic", "hang", "memory")
SURVIVED = {
    "changed": "changes runs, but no checker objects",
    "silent": "is reached, but changes no run's digest",
    "unreached": "is never reached with values that make a difference",
}
# A run hangs if it takes this many times as long as without the mutant, and at least the minimum.
HANG_FACTOR = 10
HANG_SECONDS_MIN = 10


@dataclass(frozen=True)
class Verdict:
    """What became of a mutant."""

    mutant: int
    # One of `CAUGHT` or `SURVIVED`.
    outcome: str
    # With the time of the seeds that were skipped.
    charged_seconds: float
    seeds_run: int
    # The run that caught it.
    seed: int | None = None
    checker: str = ""
    detail: str = ""


def judge(mutant: int, baseline: Sequence[Run], budget: int, simulate: Callable[[int, int, int], Run]) -> Verdict:
    """Goes through the seeds of the unmutated `baseline` as a campaign of `budget` CPU seconds would.

    A seed that does not reach the mutant would run as in the baseline, so it is charged that time without being run.
    So is one that fails without the mutant. `simulate` takes a seed, the mutant and a limit in CPU seconds.
    """
    charged, seeds_run, outcome = 0.0, 0, "unreached"
    for unmutated in baseline:
        if charged >= budget:
            break
        if unmutated.ending != "ok" or mutant not in unmutated.reached:
            charged += unmutated.cpu_seconds
            continue
        hang = math.ceil(max(HANG_SECONDS_MIN, HANG_FACTOR * unmutated.cpu_seconds))
        limit = min(hang, math.ceil(budget - charged))
        run = simulate(unmutated.seed, mutant, limit)
        charged, seeds_run = charged + run.cpu_seconds, seeds_run + 1
        if run.ending == "hang" and limit < hang:
            return Verdict(mutant, "silent" if outcome == "unreached" else outcome, budget, seeds_run)
        if run.ending != "ok" and charged <= budget:
            return Verdict(mutant, run.ending, round(charged, 3), seeds_run, run.seed, run.checker, run.detail)
        outcome = "changed" if outcome == "changed" or run.digest != unmutated.digest else "silent"
    return Verdict(mutant, outcome, round(min(charged, budget), 3), seeds_run)
