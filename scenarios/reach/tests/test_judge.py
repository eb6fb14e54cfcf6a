"""The accounting of CPU time, the identity of mutants, and resuming."""

import tempfile
import unittest
from pathlib import Path

from reach import journal, listing, survivors
from reach.judge import Verdict, judge
from reach.simulator import Run

# Mutant 1 is reached on seeds 2 and 7.
BASELINE = [Run(seed, 5, "ok", digest="a", reached=(1,) if seed in (2, 7) else ()) for seed in range(12)]


def verdict(mutant: int, budget: int, ending: str, on: int = 7, digest: str = "a") -> Verdict:
    def simulate(seed: int, _: int, limit: int) -> Run:
        return Run(seed, limit if ending == "hang" else 5, ending if seed == on else "ok", digest=digest)

    return judge(mutant, BASELINE, budget, simulate)


class Scores(unittest.TestCase):
    def test_the_drills_count_only_in_the_second_score(self) -> None:
        place = {"id": "a", "area": next(iter(listing.AREAS)), "file": "f", "line": 1, "change": "c", "code": ""}
        outcomes = [("violation", None), ("silent", "violation"), ("silent", "silent"), ("unreached", None)]
        mutants = [
            place | {"outcome": own, "checker": "", "equivalence": None, "drills": drills and {"outcome": drills}}
            for own, drills in outcomes
        ]
        numbers = dict.fromkeys(("draw", "sample", "listed", "seconds", "drill_seconds", "seeds", "first_seed"), 4)
        text = survivors.report(numbers | {"scenario": "swarm", "dropped": [], "failing_seeds": [], "mutants": mutants})
        self.assertRegex(text, r"all\*\*.* 25\.0 %.* 25\.0 %.* 50\.0 %.* 50\.0 %")
        self.assertEqual(text.count("[caught by the drills]"), 1)


class Judge(unittest.TestCase):
    def test_skipped_seeds_are_charged(self) -> None:
        self.assertEqual(verdict(1, 60, "violation"), Verdict(1, "violation", 40, 2, 7))

    def test_a_catch_after_the_budget_does_not_count(self) -> None:
        self.assertEqual(verdict(1, 39, "violation").outcome, "silent")
        self.assertEqual(verdict(1, 30, "violation", digest="b").outcome, "changed")

    def test_an_unreached_mutant_is_not_run(self) -> None:
        self.assertEqual(verdict(0, 60, "violation"), Verdict(0, "unreached", 60, 0))

    def test_a_run_that_the_budget_cuts_short_is_no_hang(self) -> None:
        self.assertEqual(verdict(1, 55, "hang", on=2).outcome, "silent")
        self.assertEqual(verdict(1, 200, "hang", on=2).outcome, "hang")

    def test_a_seed_that_fails_without_the_mutant_catches_nothing(self) -> None:
        failing = Run(0, 1, "violation", reached=(1,))
        self.assertEqual(judge(1, [failing], 60, lambda *_: failing).outcome, "unreached")


class Listing(unittest.TestCase):
    def listed(self, line: int) -> list[listing.Mutant]:
        spans = [{"start": {"line": line, "column": at}, "end": {"line": line, "column": at + 1}} for at in (5, 9)]
        entry = {"file": "a.rs", "genre": "BinaryOperator", "replacement": "-", "name": f"a.rs:{line}:5: replace +"}
        source = ("\n" * (line - 1) + "'é' + b + c").encode()
        mutants = listing.parse([entry | {"span": span} for span in spans], {"a.rs": source})
        self.assertEqual([source[one.start : one.end] for one in mutants], [b"+", b"+"])
        return mutants

    def test_ids_are_distinct_and_do_not_depend_on_line_numbers(self) -> None:
        first, second = (one.id for one in self.listed(1))
        self.assertNotEqual(first, second)
        self.assertEqual([one.id for one in self.listed(9)], [first, second])


class Journal(unittest.TestCase):
    def test_a_torn_last_line_is_dropped(self) -> None:
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "results")
        path.write_text('{"a": 1}\n{"a"')
        self.assertEqual(journal.read(path), [{"a": 1}])
        journal.append(path, {"a": 2})
        self.assertEqual(journal.read(path), [{"a": 1}, {"a": 2}])
