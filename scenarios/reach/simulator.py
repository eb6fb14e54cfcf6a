"""Runs one seed of the simulator with mutants, under limits on CPU time and memory."""

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from reach.scratch import Failure

MEMORY_KIB_MAX = 4 << 20
PANIC_CHECKERS = ("no-panic", "simulator")


@dataclass(frozen=True)
class Run:
    """The result of one seed."""

    seed: int
    cpu_seconds: float
    # "ok", "violation", "panic", "memory" or "hang".
    ending: str
    checker: str = ""
    detail: str = ""
    digest: str = ""
    # In an unmutated run, the mutants that could have made a difference.
    reached: Sequence[int] = ()


@dataclass(frozen=True)
class Simulator:
    """A build with mutants, and the scenario that it runs."""

    program: Path
    scenario: str

    def run(self, seed: int, mutant: int | None, cpu_seconds_max: int) -> Run:
        """Runs `seed` in a process of its own, with `mutant` or unmutated."""
        with tempfile.TemporaryDirectory(prefix="detcd-mutant-") as name:
            out, errors, reached = (Path(name, file) for file in ("out", "errors", "reached"))
            reached.touch()
            environment = {key: value for key, value in os.environ.items() if not key.startswith("DETCD_")}
            environment |= {"DETCD_REACHED": str(reached)} if mutant is None else {"DETCD_MUTANT": str(mutant)}
            # Another level must not be delegated to an unmutated program.
            environment["PATH"] = name
            limits = f'ulimit -c 0 && ulimit -v {MEMORY_KIB_MAX} && ulimit -S -t {cpu_seconds_max} && exec "$@"'
            command = ["/bin/sh", "-c", limits, "sh", str(self.program), "run", self.scenario, "--seed", str(seed)]
            with out.open("w") as stdout, errors.open("w") as stderr:
                command += ["--jobs", "1", "--json", "--out", name]
                process = subprocess.Popen(command, env=environment, stdout=stdout, stderr=stderr)
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            seconds = round(usage.ru_utime + usage.ru_stime, 3)
            numbers = tuple(map(int, reached.read_text().split()))
            return _interpret(seed, seconds, process.returncode, out.read_text(), errors.read_text(), numbers)


def _interpret(seed: int, seconds: float, status: int, out: str, errors: str, reached: tuple[int, ...]) -> Run:
    last_words = errors.strip().rpartition("\n")[2]
    if status == -signal.SIGXCPU:
        return Run(seed, seconds, "hang", detail=f"no end after {seconds:.0f} CPU seconds")
    if status == -signal.SIGABRT and "memory allocation of" in errors:
        return Run(seed, seconds, "memory", detail=f"needs more than {MEMORY_KIB_MAX >> 20} GiB")
    if status in (-signal.SIGABRT, -signal.SIGSEGV, 101):
        return Run(seed, seconds, "panic", detail=f"the process ended with status {status}: {last_words}")
    if status in (-signal.SIGINT, 128 + signal.SIGINT):
        raise KeyboardInterrupt
    # Anything else, such as a kill from outside, says nothing about the mutant.
    if status not in range(4) or not out:
        raise Failure(f"detcd-sim ended with status {status} on seed {seed}: {last_words}")
    row = json.loads(out)
    if row["verdict"] == "ok":
        return Run(seed, seconds, "ok", digest=row["digest"], reached=reached)
    ending = "panic" if row["checker"] in PANIC_CHECKERS else "violation"
    return Run(seed, seconds, ending, row["checker"], row["detail"], row["digest"])
