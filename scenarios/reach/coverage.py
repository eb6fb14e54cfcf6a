"""Measures which lines and regions of the core and raft-rs, or of the server, the simulator executes."""

import argparse
import json
import os
import shutil
import subprocess
import textwrap
from dataclasses import asdict
from pathlib import Path
from typing import Any

from reach import exclusions, instrumented, interface, llvm, tally
from reach.scratch import HERE, SERVER_SIMULATOR, Failure, Scratch, output, read_checkout, say
from reach.table import percent, table

# The exit statuses of detcd-sim for the verdicts, from ok to crash.
VERDICTS = range(4)
# The code that only the server level executes, with all of `backup`.
SERVER_CODE = ["shim/src", "shim/wire/src", "core/src/backup"]
# The simulator links it for the drills, but it is no part of a member.
TEST_SUPPORT = "core/src/testing/"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of this command."""
    extent = parser.add_mutually_exclusive_group()
    extent.add_argument("--seeds", metavar="A..B", help="seeds to run (default: 0..200)")
    extent.add_argument("--for", dest="time", metavar="TIME", help="run random seeds for this long, such as 90s or 5m")
    extent.add_argument("--again", action="store_true", help="report on the last run, without building or running")
    parser.add_argument("--server", action="store_true", help="measure the shim and core/src/backup (server-swarm)")
    parser.add_argument("--missed", action="store_true", help="also list the unexecuted lines, by function")
    parser.add_argument("--llvm", type=Path, metavar="DIR", help="directory of llvm-cov and llvm-profdata")


def simulate(scratch: Scratch, runs: Path, args: argparse.Namespace) -> None:
    """Runs the campaign, in one process for each job: threads would contend for the counters."""
    shutil.rmtree(runs, ignore_errors=True)
    runs.mkdir()
    extent = ["--for", args.time] if args.time else ["--seeds", args.seeds or "0..200"]
    first, _, end = extent[1].partition("..")
    jobs = min(args.jobs, max(1, int(end) - int(first))) if first.isdigit() and end.isdigit() else args.jobs
    # The program of the server level acts by the name under which it is started.
    name = "detcd-server-sim" if scratch.selection == SERVER_SIMULATOR else "detcd-sim"
    processes = []
    for job in range(1, jobs + 1):
        command = [name, "run", args.scenario, *extent, "--shard", f"{job}/{jobs}", "--jobs", "1"]
        files = {"LLVM_PROFILE_FILE": f"{runs}/{job}.profraw", "DETCD_PROBE": f"{runs}/{job}.probe"}
        with (runs / f"{job}.jsonl").open("w") as results, (runs / f"{job}.log").open("w") as log:
            command += ["--json", "--out", str(runs / "failures")]
            processes.append(
                subprocess.Popen(
                    command, executable=scratch.simulator, env=os.environ | files, stdout=results, stderr=log
                )
            )
    for job, status in enumerate([process.wait() for process in processes], 1):
        if status not in VERDICTS:
            raise Failure(f"detcd-sim ended with status {status}: {(runs / f'{job}.log').read_text().strip()}")
    (runs / "complete").write_text(" ".join([args.scenario, *extent]))


def raft_directory(scratch: Scratch) -> Path:
    """Returns the directory of the published source of raft-rs."""
    host = output(["rustc", "--print", "host-tuple"]).strip()
    metadata = output(["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", host], scratch.tree)
    packages = json.loads(metadata)["packages"]
    return next(Path(package["manifest_path"]).parent for package in packages if package["name"] == "raft")


def measure(scratch: Scratch, runs: Path, tools: Path, is_server: bool) -> dict[str, Any]:
    """Returns the result of the campaign in `runs`, in the form that --json prints."""
    roots = {name: scratch.tree / name for name in (SERVER_CODE if is_server else ["core/src"])}
    if not is_server:
        roots["raft/src"] = raft_directory(scratch) / "src"
    crates = [name.partition("/")[0] for name in roots]
    executed = llvm.read(tools, scratch.simulator, sorted(runs.glob("*.profraw")), list(roots.values()))
    paths = {
        f"{prefix}/{path.relative_to(root)}": path for prefix, root in roots.items() for path in root.rglob("*.rs")
    }
    paths.pop(instrumented.PROBE, None)
    sources = {name: path.read_bytes() for name, path in sorted(paths.items()) if not name.startswith(TEST_SUPPORT)}
    units = [
        unit
        for name, source in sources.items()
        for unit in tally.split(name, source, executed.get(paths[name], llvm.Executed()))
    ]
    listed = exclusions.read(HERE / ("server-exclusions.toml" if is_server else "exclusions.toml"))
    tally.exclude(units, listed)

    def row(members: list[tally.Unit]) -> dict[str, Any]:
        reachable = (unit for unit in members if not unit.exclusion)
        return {"all": asdict(tally.count(members)), "reachable": asdict(tally.count(reachable))}

    def missed(unit: tally.Unit) -> dict[str, Any]:
        texts = sources[unit.file].decode().split("\n")
        name, is_entered = unit.function.removesuffix("_unprobed"), any(unit.executed.regions.values())
        lines = {number: texts[number - 1].strip() for number in unit.missed_lines}
        return {"file": unit.file, "function": name, "entered": is_entered, "lines": lines}

    results = [json.loads(line) for path in runs.glob("*.jsonl") for line in path.read_text().splitlines()]
    log = "".join(path.read_text() for path in runs.glob("*.probe"))
    modules = sorted({unit.module for unit in units})
    return {
        "campaign": (runs / "complete").read_text(),
        "runs": len(results),
        "failed_seeds": sorted(result["seed"] for result in results if result["verdict"] != "ok"),
        "modules": {module: row([unit for unit in units if unit.module == module]) for module in modules},
        "crates": {crate: row([unit for unit in units if unit.file.startswith(crate)]) for crate in crates},
        "total": row(units),
        "exclusions": [
            {"code": str(one), "reason": one.reason} | asdict(tally.count(u for u in units if u.exclusion == one))
            for one in listed
        ],
        "variants": {} if is_server else {name: asdict(use) for name, use in interface.usage(sources, log).items()},
        "constant_fields": interface.constant_fields(log),
        "missed": [missed(unit) for unit in units if unit.missed_lines and not unit.exclusion],
    }


def print_summary(result: dict[str, Any]) -> None:
    """Prints the table of modules, and the unused parts of the interface."""

    def cells(count: dict[str, int]) -> list[object]:
        lines, regions = (percent(count[f"{what}_executed"], count[what]) for what in ("lines", "regions"))
        return [f"{count['lines_executed']}/{count['lines']}", lines, regions]

    def wrapped(text: str) -> None:
        print(textwrap.fill(text, 120, initial_indent="- ", subsequent_indent="  "))

    failed = result["failed_seeds"]
    print(f"{result['campaign']}: {result['runs']} runs, {len(failed)} failed {failed[:10] or ''}".strip() + "\n")
    rows = []
    for crate, total in result["crates"].items():
        modules = [(name, row) for name, row in result["modules"].items() if name.startswith(crate)]
        for name, row in [*modules, (f"**{crate}**", total)]:
            rows.append([name, *cells(row["all"]), *cells(row["reachable"])])
    rows.append(["**total**", *cells(result["total"]["all"]), *cells(result["total"]["reachable"])])
    print(table(["Module", "All code", "Lines", "Regions", "Less exclusions", "Lines", "Regions"], rows) + "\n")
    for name, usage in result["variants"].items():
        wrapped(f"{name}, {len(usage['unused'])} of {usage['variants']} unused: {', '.join(usage['unused']) or '-'}")
    fields = ", ".join(f"{name} ({value})" for name, value in result["constant_fields"].items())
    wrapped(f"NodeConfig, {len(result['constant_fields'])} fields never varied: {fields or '-'}")
    for exclusion in result["exclusions"]:
        if exclusion["lines_executed"]:
            wrapped(f"Excluded, yet {exclusion['lines_executed']} lines were executed: {exclusion['code']}")


def print_missed(result: dict[str, Any]) -> None:
    """Prints the unexecuted lines that are not excluded."""
    for unit in result["missed"]:
        first = min(unit["lines"])
        if unit["entered"]:
            print(f"{unit['file']}:{first} {unit['function']}")
            print("\n".join(f"  {number:5} {text}" for number, text in unit["lines"].items()))
        else:
            print(f"{unit['file']}:{first} {unit['function']}: never called, {len(unit['lines'])} lines")


def run(args: argparse.Namespace) -> None:
    """Runs the command."""
    tools = llvm.find_tools(args.llvm)
    if args.server:
        scratch = Scratch(args.build_dir / "server-coverage", SERVER_SIMULATOR)
        args.scenario = "server-swarm" if args.scenario == "swarm" else args.scenario
    else:
        scratch = Scratch(args.build_dir / "coverage")
    runs = scratch.directory / "runs"
    if not args.again:
        # The old profiles do not fit the new build.
        (runs / "complete").unlink(missing_ok=True)
        instrumented.build(scratch, read_checkout())
        say("simulating")
        simulate(scratch, runs, args)
    elif not (runs / "complete").exists():
        raise Failure(f"--again: {runs} holds no complete run")
    result = measure(scratch, runs, tools, args.server)
    if args.json:
        print(json.dumps(result))
        return
    print_summary(result)
    if args.missed:
        print()
        print_missed(result)
