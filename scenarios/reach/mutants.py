"""Measures how many random mutants of the core the simulator catches."""

import argparse
import json
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import asdict
from pathlib import Path
from threading import Event
from typing import Any

from reach import equivalents, journal, listing, mutated, survivors
from reach.arguments import natural, positive
from reach.judge import CAUGHT, Verdict, judge
from reach.listing import Mutant
from reach.scratch import HERE, Failure, Files, Scratch, digest, output, read_checkout, say
from reach.simulator import Run, Simulator

# A change in these folders, or in the manifests at the root, makes earlier verdicts useless.
BUILT_FROM = (".cargo/", "core/", "sim/", "scenarios/", "Cargo.")
NOT_BUILT = re.compile(r"\.md$|^[^/]+/(tests|benches|examples|bugs)/")
BASELINE_RUN_SECONDS_MAX = 120
DRILLS = "drills"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of this command."""
    add = parser.add_argument
    add("--draw", type=natural, default=1, metavar="SEED", help="seed of the random sample (default: 1)")
    add("--count", type=positive, default=200, metavar="N", help="size of the sample (default: 200)")
    add("--exclude-draw", type=natural, nargs="+", default=[], metavar="SEED", help="leave out these earlier samples")
    add("--seconds", type=positive, default=60, metavar="N", help="CPU seconds for each mutant (default: 60)")
    add("--drill-seconds", type=natural, default=20, metavar="N", help="drill each survivor for N more (default: 20)")
    add("--first-seed", type=natural, default=0, metavar="N", help="first seed of the simulator (default: 0)")
    add("--first", type=natural, metavar="N", help="judge only the first N of the sample; 0 only builds")
    add("--only", nargs="+", metavar="ID", help="judge only these mutants of the sample")
    add("--lister", type=Path, metavar="FILE", help="path of cargo-mutants")


def excluded_ids(draws: Path, args: argparse.Namespace) -> set[str]:
    """Returns every mutant that was in a sample of --exclude-draw, on whatever version of the code."""
    ids: set[str] = set()
    for seed in args.exclude_draw:
        if seed == args.draw:
            raise Failure("--exclude-draw: the seed must differ from that of --draw")
        if not (records := journal.read(draws / f"{seed}.jsonl")):
            raise Failure(f"--exclude-draw: {draws} has no draw {seed}; `--draw {seed} --first 0` makes it")
        ids |= {record["id"] for record in records}
    return ids


def build_key(checkout: Files, drawn: list[Mutant], count: int) -> str:
    """Returns a digest of everything that decides what is built."""
    inputs = {name: checkout[name] for name in checkout if name.startswith(BUILT_FROM) and not NOT_BUILT.search(name)}
    inputs |= {name: (HERE / name).read_bytes() for name in ("rewrite.py", "switch.rs.in")}
    return digest(inputs | {"draw": f"{count} {[mutant.id for mutant in drawn]} {output(['rustc', '-V'])}".encode()})


def prepare(scratch: Scratch, checkout: Files, drawn: list[Mutant], count: int) -> tuple[Path, mutated.Sample]:
    """Returns a directory with the sample and the `detcd-sim` that contains it. Builds them unless they exist."""
    directory = scratch.directory / "builds" / build_key(checkout, drawn, count)
    directory.mkdir(parents=True, exist_ok=True)
    if stored := journal.read(directory / "sample.json"):
        dropped = {int(number): (why, message) for number, (why, message) in stored[0]["dropped"].items()}
        sample = mutated.Sample(stored[0]["chosen"], dropped, stored[0]["plain"])
    else:
        sample = mutated.choose(scratch, checkout, drawn, count)
        journal.append(directory / "sample.json", asdict(sample))
    if not (directory / "detcd-sim").exists():
        mutated.build(scratch, checkout, drawn, sample)
        scratch.simulator.rename(directory / "detcd-sim")
    return directory, sample


def baseline(simulator: Simulator, path: Path, seconds: int, args: argparse.Namespace) -> list[Run]:
    """Returns unmutated runs of consecutive seeds that together use up the budget."""
    runs = [Run(**record) for record in journal.read(path)]
    with ThreadPoolExecutor(args.jobs) as pool:
        while sum(run.cpu_seconds for run in runs) < seconds:
            seeds = range(args.first_seed + len(runs), args.first_seed + len(runs) + args.jobs)
            for run in pool.map(lambda seed: simulator.run(seed, None, BASELINE_RUN_SECONDS_MAX), seeds):
                journal.append(path, asdict(run))
                runs.append(run)
    if all(run.ending != "ok" for run in runs):
        raise Failure(f"every seed fails without a mutant, such as {runs[0].seed}: {runs[0].detail}")
    return runs


def judge_all(
    simulator: Simulator, seconds: int, wanted: dict[int, Mutant], args: argparse.Namespace
) -> tuple[list[Run], dict[int, Verdict]]:
    """Returns the unmutated runs, and the verdicts on `wanted` in `seconds` each. Resumes from the saved results."""
    if not wanted or not seconds:
        return [], {}
    scenario = Path(simulator.scenario)
    name = digest({"scenario": scenario.read_bytes()}) if scenario.is_file() else scenario.name
    path = simulator.program.parent / f"{name}-from-{args.first_seed}" / f"verdicts-{seconds}s.jsonl"
    say(f"results: {path}")
    runs = baseline(simulator, path.with_name("unmutated.jsonl"), seconds, args)
    verdicts = {record["verdict"]["mutant"]: Verdict(**record["verdict"]) for record in journal.read(path)}
    stopped = Event()

    def simulate(seed: int, mutant: int, cpu_seconds_max: int) -> Run:
        if stopped.is_set():
            raise KeyboardInterrupt
        return simulator.run(seed, mutant, cpu_seconds_max)

    with ThreadPoolExecutor(args.jobs) as pool:
        try:
            pending = [
                pool.submit(judge, number, runs, seconds, simulate) for number in wanted if number not in verdicts
            ]
            for done, future in enumerate(as_completed(pending), len(wanted) - len(pending) + 1):
                verdict = future.result()
                verdicts[verdict.mutant], mutant = verdict, wanted[verdict.mutant]
                journal.append(path, describe(mutant) | {"verdict": asdict(verdict)})
                outcome = f"{verdict.outcome} {verdict.checker}".strip()
                say(f"{done}/{len(wanted)} {mutant.file}:{mutant.line}: {mutant.change}: {outcome}")
        finally:
            stopped.set()
            pool.shutdown(cancel_futures=True)
    return runs, {number: verdicts[number] for number in wanted}


def describe(mutant: Mutant) -> dict[str, Any]:
    """Returns what the results say about which mutant this is."""
    return {name: getattr(mutant, name) for name in ("id", "area", "file", "line", "change", "code")}


def select(drawn: list[Mutant], sample: mutated.Sample, args: argparse.Namespace) -> dict[int, Mutant]:
    """Applies --first and --only to the sample."""
    if unknown := set(args.only or []) - {drawn[number].id for number in sample.chosen}:
        raise Failure(f"--only: not in the sample: {' '.join(sorted(unknown))}")
    return {n: drawn[n] for n in sample.chosen[: args.first] if not args.only or drawn[n].id in args.only}


def run(args: argparse.Namespace) -> None:
    """Runs the command."""
    tool = listing.find_tool(args.lister, args.build_dir)
    scratch, checkout = Scratch(args.build_dir / "mutants"), read_checkout()
    excluded = excluded_ids(scratch.directory / "draws", args)
    listed = listing.list_all(tool, scratch.directory / "unmutated", checkout)
    arguments = equivalents.read(HERE / "equivalents.toml", listed)
    drawn = listing.shuffled((mutant for mutant in listed if mutant.id not in excluded), args.draw)
    directory, sample = prepare(scratch, checkout, drawn, args.count)
    draw = scratch.directory / "draws" / f"{args.draw}.jsonl"
    known = {record["id"] for record in journal.read(draw)}
    journal.append(draw, *(describe(drawn[number]) for number in sample.chosen if drawn[number].id not in known))

    wanted, simulator = select(drawn, sample, args), Simulator(directory / "detcd-sim", args.scenario)
    runs, verdicts = judge_all(simulator, args.seconds, wanted, args)
    survived = {number: wanted[number] for number, verdict in verdicts.items() if verdict.outcome not in CAUGHT}
    _, drilled = judge_all(Simulator(simulator.program, DRILLS), args.drill_seconds, survived, args)
    judged: list[dict[str, Any]] = [
        describe(drawn[number])
        | asdict(verdict)
        | {"equivalence": arguments.get(drawn[number].id)}
        | {"drills": asdict(drilled[number]) if number in drilled else None}
        for number, verdict in verdicts.items()
    ]
    flags = ("scenario", "draw", "exclude_draw", "seconds", "drill_seconds", "first_seed")
    result = {name: getattr(args, name) for name in flags} | {
        "program": str(simulator.program),
        "listed": len(listed),
        "sample": len(sample.chosen),
        "seeds": len(runs),
        "failing_seeds": [run.seed for run in runs if run.ending != "ok"],
        "outcomes": Counter(one["outcome"] for one in judged),
        "caught": sum(one["outcome"] in CAUGHT for one in judged),
        "caught_with_drills": sum(map(survivors.is_caught_with_drills, judged)),
        "mutants": judged,
        "dropped": [describe(drawn[n]) | {"why": why, "error": error} for n, (why, error) in sample.dropped.items()],
    }
    print(json.dumps(result) if args.json else survivors.report(result))
    if refuted := [one["id"] for one in judged if one["equivalence"] and survivors.is_caught_with_drills(one)]:
        raise Failure(f"equivalents.toml: caught, so not equivalent: {' '.join(refuted)}")
