"""Lists the breaks between two directories of rustdoc's JSON. Exits with 1 if there are any."""

import argparse
import gc
import sys
from pathlib import Path

from api.compare import Comparison
from api.crates import Crates


def main() -> int:
    parser = argparse.ArgumentParser(prog="api", description=__doc__)
    parser.add_argument("released", type=Path)
    parser.add_argument("current", type=Path)
    parser.add_argument("--hidden", type=Path, help="a list of paths that count as hidden in the release")
    arguments = parser.parse_args()
    # The JSON is millions of objects without cycles.
    gc.disable()
    lines = arguments.hidden.read_text().splitlines() if arguments.hidden else []
    hidden = frozenset(line for line in lines if line and not line.startswith("#"))
    comparison = Comparison(Crates(arguments.released, hidden), Crates(arguments.current))
    breaks = comparison.breaks()
    print(*breaks, f"{len(comparison.covered)} released items compared, {len(breaks)} breaks", sep="\n")
    return 1 if breaks else 0


if __name__ == "__main__":
    sys.exit(main())
