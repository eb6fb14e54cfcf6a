"""Formats the result of `run mutants`: a table by area, and the survivors."""

from collections import Counter
from typing import Any

from reach.judge import CAUGHT, SURVIVED
from reach.listing import AREAS
from reach.table import percent, table


def is_caught_with_drills(mutant: dict[str, Any]) -> bool:
    """Returns whether the scenario or, after it, the drills caught `mutant`."""
    return (mutant["drills"] or mutant)["outcome"] in CAUGHT


def _row(name: str, mutants: list[dict[str, Any]]) -> list[object]:
    outcomes = Counter(one["outcome"] for one in mutants)
    caught = sum(outcomes[outcome] for outcome in CAUGHT)
    equivalent = sum(bool(one["equivalence"]) for one in mutants if one["outcome"] in SURVIVED)
    shares = [percent(caught, len(mutants)), equivalent, percent(caught, len(mutants) - equivalent)]
    with_drills = sum(map(is_caught_with_drills, mutants))
    shares += [percent(with_drills, len(mutants)), percent(with_drills, len(mutants) - equivalent)]
    return [name, len(mutants), *(outcomes[outcome] for outcome in (*CAUGHT, *SURVIVED)), *shares]


def report(result: dict[str, Any]) -> str:
    """Returns the text for `result`, which has the form that --json prints."""
    mutants = result["mutants"]
    heading = (
        f"Draw {result['draw']}: {result['sample']} of {result['listed']} mutants, {len(mutants)} judged by "
        f"{result['scenario']} in {result['seconds']} CPU seconds each "
        f"({result['seeds']} seeds from {result['first_seed']}), "
        f"and the survivors by the drills in {result['drill_seconds']}."
    )
    lines = [heading]
    for why, count in Counter(one["why"] for one in result["dropped"]).items():
        lines.append(f"Replaced by the next one drawn, because it {why}: {count}.")
    if result["failing_seeds"]:
        lines.append(f"These seeds fail without a mutant, and catch nothing: {result['failing_seeds']}.")
    heads = ["Area", "Mutants", *map(str.title, (*CAUGHT, *SURVIVED)), "Caught", "Equivalent", "Of the rest"]
    heads += ["With drills", "Of the rest"]
    rows = [_row(area, [one for one in mutants if one["area"] == area]) for area in AREAS]
    lines += ["", table(heads, [*rows, _row("**all**", mutants)])]
    if checkers := Counter(one["checker"] for one in mutants if one["checker"]):
        lines += ["", "By checker: " + ", ".join(f"{name} {count}" for name, count in checkers.most_common())]
    for outcome, meaning in SURVIVED.items():
        survivors = [one for one in mutants if one["outcome"] == outcome]
        lines += ["", f"Survives and {meaning}:"] if survivors else []
        for one in sorted(survivors, key=lambda one: (one["file"], one["line"])):
            note = " [equivalent]" if one["equivalence"] else ""
            note += " [caught by the drills]" if is_caught_with_drills(one) else ""
            lines.append(f"  {one['id']} {one['file']}:{one['line']}: {one['change']}{note}")
            lines += [f"      {one['code']}"] if one["code"] else []
    return "\n".join(lines)
