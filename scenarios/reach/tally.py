"""Adds up executed lines and regions by function and by module."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from reach import syntax
from reach.exclusions import Exclusion
from reach.llvm import Executed
from reach.scratch import Failure

OUTSIDE_FUNCTIONS = "(macro)"


@dataclass
class Unit:
    """The coverage of one function, with its closures."""

    file: str
    function: str
    executed: Executed = field(default_factory=Executed)
    exclusion: Exclusion | None = None

    @property
    def module(self) -> str:
        """The row of the table: a top-level module, or a folder of `node`, which is a third of the core."""
        crate, _, *path = self.file.removesuffix(".rs").split("/")
        return "/".join([crate, *path[: 2 if path[0] == "node" and len(path) > 2 else 1]])

    @property
    def missed_lines(self) -> list[int]:
        """The numbers of the lines that were not executed."""
        return sorted(number for number, is_executed in self.executed.lines.items() if not is_executed)


@dataclass(frozen=True)
class Count:
    """How many lines and regions there are, and how many of them were executed."""

    lines_executed: int
    lines: int
    regions_executed: int
    regions: int


def count(units: Iterable[Unit]) -> Count:
    """Adds up `units`."""
    parts = [unit.executed for unit in units]
    lines = [value for part in parts for value in part.lines.values()]
    regions = [value for part in parts for value in part.regions.values()]
    return Count(sum(lines), len(lines), sum(regions), len(regions))


def split(file: str, source: bytes, executed: Executed) -> list[Unit]:
    """Divides the coverage of a file among its functions. Blank lines and comments do not count."""
    owners: dict[int, str] = {}
    for function in syntax.functions(syntax.parse(source)):
        owners |= dict.fromkeys(range(function.first_line, function.last_line + 1), function.name)
    units: dict[str, Unit] = {}

    def at(line: int) -> Executed:
        name = owners.get(line, OUTSIDE_FUNCTIONS)
        return units.setdefault(name, Unit(file, name)).executed

    texts = source.split(b"\n")
    for line, is_executed in sorted(executed.lines.items()):
        text = texts[line - 1].strip()
        if text and not text.startswith(b"//"):
            at(line).lines[line] = is_executed
    for span, is_executed in executed.regions.items():
        at(span[0]).regions[span] = is_executed
    return list(units.values())


def exclude(units: list[Unit], exclusions: list[Exclusion]) -> None:
    """Marks the excluded units. Fails if an exclusion matches nothing."""
    for exclusion in exclusions:
        matched = [unit for unit in units if exclusion.matches(unit.file, unit.function)]
        if not matched:
            raise Failure(f"exclusions.toml: `{exclusion}` matches no code")
        for unit in matched:
            unit.exclusion = unit.exclusion or exclusion
