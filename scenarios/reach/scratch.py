"""Maintains and builds a scratch copy of the workspace, so that the checkout is never modified."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parent.parent
SIMULATOR = ["--no-default-features", "--package", "detcd-scenarios", "--bin", "detcd-sim"]
SERVER_SIMULATOR = ["--package", "detcd-server-sim", "--bin", "detcd-serve"]
# Optimised, but incremental.
PROFILE = "zoo"

Files = dict[str, bytes]


class Failure(Exception):
    """An error that is reported to the user without a traceback."""


def say(text: str) -> None:
    """Reports progress on stderr, which keeps stdout for the result."""
    print(text, file=sys.stderr, flush=True)


def output(command: list[str | Path], directory: Path = CHECKOUT) -> str:
    """Runs a command that must succeed, and returns its stdout."""
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failure(f"{command[0]} {command[1]} failed:\n{done.stderr.strip()}")
    return done.stdout


def read_checkout() -> Files:
    """Returns the files of the working tree that git does not ignore, by their relative paths."""
    names = output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]).split("\0")
    paths = (name for name in names if not name.startswith("scenarios/reach/") and (CHECKOUT / name).is_file())
    return {name: (CHECKOUT / name).read_bytes() for name in paths}


def digest(files: Mapping[str, bytes]) -> str:
    """Returns a short hash of the names and contents of `files`."""
    state = hashlib.sha256()
    for name in sorted(files):
        state.update(name.encode() + b"\0" + hashlib.sha256(files[name]).digest())
    return state.hexdigest()[:12]


class Scratch:
    """A directory with a copy of the workspace (`tree`) and its build (`target`). One process at a time may use it."""

    def __init__(self, directory: Path, selection: list[str] = SIMULATOR) -> None:
        self.selection = selection
        self.directory = directory.resolve()
        self.tree = self.directory / "tree"
        self.target = self.directory / "target"
        self.simulator = self.target / PROFILE / selection[-1]
        self.tree.mkdir(parents=True, exist_ok=True)
        self._lock = (self.directory / "lock").open("w")
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure(f"another run is using {self.directory}; wait, or pass another --build-dir") from None

    def write(self, files: Files) -> None:
        """Makes the copy equal to `files`. Unchanged files keep their times, so Cargo does not rebuild them."""
        for name, content in files.items():
            path = self.tree / name
            if not path.is_file() or path.read_bytes() != content:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(content)
                if (CHECKOUT / name).exists():
                    shutil.copymode(CHECKOUT / name, path)
        for path in list(self.tree.rglob("*")):
            if path.is_file() and path.relative_to(self.tree).as_posix() not in files:
                path.unlink()

    def cargo(self, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs Cargo in the copy, with additional environment variables. Captures stdout only."""
        # A fixed commit keeps the build script from running again after each commit in the checkout.
        environment = os.environ | {"CARGO_TARGET_DIR": str(self.target), "DETCD_COMMIT": ""} | variables
        command = ["cargo", *arguments, "--locked", "--profile", PROFILE]
        return subprocess.run(command, cwd=self.tree, env=environment, stdout=subprocess.PIPE, text=True, check=False)
