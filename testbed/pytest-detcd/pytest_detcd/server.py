"""The process `detcd-sim serve --driven`, which requests runs on stdout and reads their results from stdin."""

import contextlib
import json
import queue
import subprocess
import tempfile
import threading
from collections.abc import Callable, Generator, Sequence
from typing import Any

from .programs import find_program


class Server:
    def __init__(self, flags: Sequence[str], label: Sequence[str]) -> None:
        #: What `--json` prints, once `runs` has ended.
        self.result: dict[str, Any] = {}
        #: Called repeatedly on another thread once the process has exited, which may be in the middle of a run.
        self.while_ended: Callable[[], None] = lambda: None
        self._is_closed = threading.Event()
        self._command = [find_program("detcd-sim"), "serve", "--driven", "--quiet", *flags, "--", *label]
        self._lines: queue.SimpleQueue[str] = queue.SimpleQueue()

    def runs(self) -> Generator[dict[str, str]]:
        """Yields the environment of each run. Each needs an `answer`."""
        with tempfile.TemporaryFile("w+", errors="replace") as log:
            try:
                pipe = subprocess.PIPE
                self._process = subprocess.Popen(self._command, bufsize=0, stdin=pipe, stdout=pipe, stderr=log)
            except OSError as error:
                self.result = {"verdict": "failed", "status": 1, "summary": f"is detcd-sim on PATH? {error}"}
                return
            assert self._process.stdin
            reader = threading.Thread(target=self._read, daemon=True)
            reader.start()
            with self._process:
                try:
                    for message in map(json.loads, iter(self._lines.get, "")):
                        if "run" in message:
                            yield message["env"]
                        else:
                            self.result = message
                finally:
                    # If a run is under way, the process writes its report and exits.
                    self._process.stdin.close()
                    self._is_closed.set()
                    reader.join()
            log.seek(0)
            self.result = self.result or {"verdict": "failed", "status": 1, "summary": log.read()[-4000:].strip()}

    def answer(self, has_failed: bool, has_skipped: bool, output: str) -> None:
        assert self._process.stdin
        result = {"status": int(has_failed), "skipped": has_skipped, "output": output}
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(json.dumps(result).encode() + b"\n")

    def abandon(self) -> None:
        """Ends the process without a report."""
        self._process.kill()

    def _read(self) -> None:
        assert self._process.stdout
        for line in self._process.stdout:
            self._lines.put(line.decode())
        self._lines.put("")
        while not self._is_closed.wait(0.05):
            self.while_ended()
