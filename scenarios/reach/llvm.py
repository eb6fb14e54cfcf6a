"""Reads coverage profiles with llvm-profdata and llvm-cov."""

import json
import re
import shutil
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from reach.scratch import Failure, output

# The first line and column, and the last.
Span = tuple[int, int, int, int]
CODE_REGION = 0


@dataclass
class Executed:
    """For each line and region of a file that has a counter: whether it was executed."""

    lines: dict[int, bool] = field(default_factory=dict)
    regions: dict[Span, bool] = field(default_factory=dict)


def _version(text: str) -> str:
    found = re.search(r"LLVM version:? (\d+\.\d+\.\d+)", text)
    return found[1] if found else "unknown"


def find_tools(directory: Path | None) -> Path:
    """Returns the directory of tools that match the compiler: `directory`, else one on PATH, else rustup's."""
    wanted = _version(output(["rustc", "-vV"]))
    rustups = Path(output(["rustc", "--print", "target-libdir"]).strip()).with_name("bin")
    on_path = shutil.which("llvm-cov")
    places = [directory] if directory else [*([Path(on_path).parent] if on_path else []), rustups]
    problem = f"llvm-cov and llvm-profdata are not {f'in {directory}' if directory else 'on PATH'}"
    for place in places:
        if (place / "llvm-cov").is_file() and (place / "llvm-profdata").is_file():
            version = _version(output([place.resolve() / "llvm-cov", "--version"]))
            if version.split(".")[0] == wanted.split(".")[0]:
                return place.resolve()
            problem = f"llvm-cov in {place} is of LLVM {version}, but rustc uses {wanted}"
    raise Failure(
        f"{problem}. Run `rustup component add llvm-tools`, or "
        f"`micromamba create -y -p DIR -c conda-forge llvm-tools={wanted}` and pass --llvm DIR/bin"
    )


def read(tools: Path, program: Path, profiles: list[Path], roots: list[Path]) -> dict[Path, Executed]:
    """Merges `profiles`, and returns the coverage of the files below `roots`.

    Generic code counts once, and is executed if any of its instantiations is.
    """
    merged = profiles[0].with_name("merged.profdata")
    output([tools / "llvm-profdata", "merge", "--sparse", "-o", merged, *profiles])
    export: list[str | Path] = [tools / "llvm-cov", "export", program, f"--instr-profile={merged}"]
    files: dict[Path, Executed] = defaultdict(Executed)
    for line in output([*export, "--format=lcov", "--skip-functions", *roots]).splitlines():
        kind, _, value = line.partition(":")
        if kind == "SF":
            lines = files[Path(value)].lines
        elif kind == "DA":
            number, count = value.split(",")[:2]
            lines[int(number)] = int(count) > 0
    for function in json.loads(output([*export, "--skip-expansions", *roots]))["data"][0]["functions"]:
        paths = [Path(name) for name in function["filenames"]]
        for line1, column1, line2, column2, count, file, _, kind in function["regions"]:
            if kind == CODE_REGION and paths[file] in files:
                regions, span = files[paths[file]].regions, (line1, column1, line2, column2)
                regions[span] = regions.get(span, False) or count > 0
    return files
