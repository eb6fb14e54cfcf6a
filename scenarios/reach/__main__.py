"""The command line."""

import argparse
import os
import signal
import sys
from pathlib import Path

from reach import coverage, mutants
from reach.arguments import positive
from reach.scratch import CHECKOUT, Failure, say


def main() -> int:
    """Runs a command, and returns the exit status."""
    parser = argparse.ArgumentParser(prog="scenarios/reach/run", description="Measures what a campaign reaches.")
    commands = parser.add_subparsers(required=True, dest="command")
    for name, module in (("coverage", coverage), ("mutants", mutants)):
        command = commands.add_parser(name, help=module.__doc__, description=module.__doc__)
        command.set_defaults(run=module.run)
        module.add_arguments(command)
        add = command.add_argument
        add("--scenario", default="swarm", metavar="NAME", help="a scenario's name or file (default: swarm)")
        add("--jobs", type=positive, default=os.cpu_count() or 1, metavar="N", help="parallel runs (default: CPUs)")
        add("--json", action="store_true", help="print the result as one JSON object")
        default = CHECKOUT / "target/reach"
        add("--build-dir", type=Path, default=default, metavar="DIR", help="for builds and results (target/reach)")
    args = parser.parse_args()
    try:
        args.run(args)
    except Failure as failure:
        say(f"reach: {failure}")
        return 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    sys.exit(main())
