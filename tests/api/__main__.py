"""Lists the breaks between two directories of rustdoc's JSON. Exits with 1 if there are any."""

import argparse
import gc
import sys
from pathlib import Path

from api.compare import Comparison
from api.crates import Crates
from api.listed import differences, program


def main() -> int:
    parser = argparse.ArgumentParser(prog="api", description=__doc__)
    parser.add_argument("released", type=Path)
    parser.add_argument("current", type=Path)
    parser.add_argument("--listed", type=Path, help="the list of the items that the documentation must show")
    parser.add_argument("--program", type=Path, help="where to write a Rust program that names each released path")
    arguments = parser.parse_args()
    # The JSON is millions of objects without cycles.
    gc.disable()
    comparison = Comparison(Crates(arguments.released), Crates(arguments.current))
    breaks = comparison.breaks()
    if arguments.listed:
        breaks += differences(comparison.current, arguments.listed.read_text())
    if arguments.program:
        arguments.program.write_text(program(comparison.released))
    documented = len(comparison.still_shown)
    print(
        *breaks,
        f"{len(comparison.covered)} released items compared, {documented} documented, {len(breaks)} breaks",
        sep="\n",
    )
    return 1 if breaks else 0


if __name__ == "__main__":
    sys.exit(main())
