"""Lists the mutants of the core with cargo-mutants, names them, and draws a sample."""

import hashlib
import json
import re
import shutil
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from reach.scratch import Failure, Files, Scratch, digest, output, say

VERSION = "27.1.0"
AREAS = ("consensus", "node", "wal", "state_machine", "lease_clock", "watch")


@dataclass(frozen=True)
class Mutant:
    """Replaces the bytes from `start` to `end` of `file`.

    `file`, `change` and `code` identify it, so that it stays the same mutant when other lines change.
    """

    file: str
    line: int
    start: int
    end: int
    replacement: str
    genre: str
    # For example "replace < with <= in Log::append", followed by " (2)" for the second one with the same `code`.
    change: str
    # The line that is changed; empty if a whole function body is.
    code: str

    @property
    def id(self) -> str:
        """A short name, for files and flags."""
        return hashlib.sha256(f"{self.file}\n{self.change}\n{self.code}".encode()).hexdigest()[:10]

    @property
    def area(self) -> str:
        """The top-level module."""
        return self.file.split("/")[2].removesuffix(".rs")


def find_tool(given: Path | None, build_dir: Path) -> Path:
    """Returns the path of cargo-mutants: `given`, else the one in the build directory, else the one on PATH."""
    own = build_dir / "tools"
    found = shutil.which(given) if given else shutil.which(own / "bin/cargo-mutants") or shutil.which("cargo-mutants")
    if found is None:
        install = f"cargo install --locked --debug --root {own} cargo-mutants@{VERSION}"
        raise Failure(f"{given or 'cargo-mutants'} was not found. Run `{install}`")
    return Path(found).resolve()


def _offset(lines: list[bytes], position: Mapping[str, int]) -> int:
    """Converts a line and a column, which count characters from 1, to an offset in bytes."""
    before = lines[: position["line"] - 1]
    return sum(map(len, before)) + len(lines[len(before)].decode()[: position["column"] - 1].encode())


def parse(listed: Iterable[Mapping[str, Any]], files: Mapping[str, bytes]) -> list[Mutant]:
    """Converts the output of `cargo mutants --list --json`."""
    mutants = []
    seen: Counter[tuple[str, str, str]] = Counter()
    for entry in listed:
        file, span, genre = entry["file"], entry["span"], entry["genre"]
        lines, line = files[file].splitlines(keepends=True), span["start"]["line"]
        change = re.sub(r"^.*?:\d+:\d+: ", "", entry["name"])
        code = "" if genre == "FnValue" else lines[line - 1].decode().strip()
        seen[file, change, code] += 1
        if seen[file, change, code] > 1:
            change += f" ({seen[file, change, code]})"
        start, end = _offset(lines, span["start"]), _offset(lines, span["end"])
        mutants.append(Mutant(file, line, start, end, entry["replacement"], genre, change, code))
    return mutants


def list_all(tool: Path, directory: Path, files: Files) -> list[Mutant]:
    """Returns all mutants of `AREAS` in the workspace `files`. That is slow, so `directory` keeps the last list."""
    scratch = Scratch(directory)
    core = {name: content for name, content in files.items() if name.startswith("core/src/")}
    kept = scratch.directory / f"{digest(core | {'tool': output([tool, 'mutants', '--version']).encode()})}.json"
    if not kept.exists():
        say("listing the mutants")
        scratch.write(files)
        listed = output([tool, "mutants", "--list", "--json", "--no-config", "--package", "detcd-core"], scratch.tree)
        for old in scratch.directory.glob("*.json"):
            old.unlink()
        kept.write_text(listed)
    return [mutant for mutant in parse(json.loads(kept.read_text()), files) if mutant.area in AREAS]


def shuffled(mutants: Iterable[Mutant], seed: int) -> list[Mutant]:
    """Returns the mutants in a random order. Adding or removing some does not change the order of the others."""
    return sorted(mutants, key=lambda mutant: hashlib.sha256(f"{seed} {mutant.id}".encode()).digest())
