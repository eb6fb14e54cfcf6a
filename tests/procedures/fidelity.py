"""Runs six scenarios, each in two variants, in the simulator and on real members, and compares their figures.

    fidelity.py DETCD_SIM SERVER

Prints the table of docs/simulator/impact.md. Fails unless five scenarios agree, and all comparisons have one winner.
"""

import json
import statistics
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

REAL_RUNS = 4
SIMULATED_RUNS = 80

# The regions are equally far apart, so that no figure depends on which member wins an election.
TEMPLATE = """
name = "fidelity"
nodes = {nodes}
phases = {{ warmup = "2s", faults = "15s" }}
knobs = {{ heartbeat_interval = "50ms", election_timeout = "{election_timeout}" }}
regions = {{ a = ["m1"], b = ["m2"], c = ["m3"] }}
links = [
    {{ from = "a", to = "b", latency = "{latency}" }},
    {{ from = "b", to = "c", latency = "{latency}" }},
    {{ from = "a", to = "c", latency = "{latency}" }},
]
faults = [{{ kind = "{kind}", place = "{place}", at = ["1s", "6s", "11s"], duration = "{duration}" }}]

[workload]
clients = 3
regions = ["a", "b", "c"]
cut_with_region = true
open_loop = true
balancer = "{balancer}"
plain_requests = true
ops_per_second = 20
timeout = "2s"
mix = {{ put = 1, others = 0 }}
"""
DEFAULTS = {
    "nodes": 3,
    "election_timeout": "600ms",
    "latency": "40ms",
    "balancer": "nearest",
    "place": "leader",
    "duration": "1.5s",
}

# Each has a title, its fields, and the field that is varied with its two values.
SCENARIOS = [
    ("The leader freezes for 2.5 s", {"kind": "pause", "duration": "2.5s"}, "election_timeout", ["500ms", "1s"]),
    ("The leader's region is cut off", {"kind": "isolate"}, "latency", ["25ms", "50ms"]),
    ("The leader freezes", {"kind": "pause"}, "balancer", ["nearest", "round-robin"]),
    ("The leader stops", {}, "kind", ["restart", "kill"]),
    (
        "Both followers freeze",
        {"kind": "pause", "place": "all followers", "election_timeout": "1s"},
        "duration",
        ["0.4s", "0.8s"],
    ),
    ("Clients lose three members", {"kind": "client-cut", "place": "all m1, m2, m3"}, "nodes", [3, 5]),
]


def impacts(*command):
    done = subprocess.run([*command, "--json"], check=False, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return [json.loads(line)["impact"] for line in done.stdout.splitlines()]


def medians(runs):
    """Returns the median write latency and the median outage of a fault, in milliseconds."""
    latency = statistics.median(run["write_latency_us"]["p50"] / 1000 for run in runs)
    outage = statistics.median(fault["write_outage_ms"] for run in runs for fault in run["faults"])
    return latency, outage


def measure(sim, server, directory, fields):
    """Returns the simulated and the real medians."""
    path = directory / "fidelity.toml"
    path.write_text(TEMPLATE.format(**DEFAULTS | fields))
    out = "--out=target/ci/failures"
    simulated = impacts(sim, "run", path, f"--seeds=0..{SIMULATED_RUNS}", out)
    with ThreadPoolExecutor(REAL_RUNS) as pool:
        real = pool.map(
            lambda seed: impacts(sim, "real", path, f"--server={server}", f"--seed={seed}", out)[0], range(REAL_RUNS)
        )
        return medians(simulated), medians(list(real))


def is_close(value, reference):
    return abs(value - reference) <= max(0.2 * reference, 5)


def has_same_winner(simulated, real):
    """Each argument has one figure of both variants. If they are close in both, there is no winner."""
    return (is_close(*simulated) and is_close(*real)) or (simulated[0] < simulated[1]) == (real[0] < real[1])


def main():
    sim, server = sys.argv[1:]
    agreeing = 0
    disputed = []
    print("| Scenario | Variant | Write, simulated | Real | Outage, simulated | Real |\n|---|---|---|---|---|---|")
    for title, fields, varied, values in SCENARIOS:
        with tempfile.TemporaryDirectory() as directory:
            variants = [measure(sim, server, Path(directory), fields | {varied: value}) for value in values]
        for value, variant in zip(values, variants):
            cells = " | ".join(f"{figure:.0f}" for pair in zip(*variant) for figure in pair)
            print(f"| {title} | `{varied}` {value} | {cells} |", flush=True)
        agreeing += all(is_close(*pair) for variant in variants for pair in zip(*variant))
        simulated, real = zip(*variants)
        if not all(map(has_same_winner, zip(*simulated), zip(*real))):
            disputed.append(title)
    print(f"{agreeing} of {len(SCENARIOS)} scenarios agree within 20 % or 5 ms; other winners: {disputed or 'none'}")
    return 0 if agreeing >= 5 and not disputed else 1


if __name__ == "__main__":
    sys.exit(main())
