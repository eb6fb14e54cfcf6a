"""Builds the simulator with coverage counters and with the probes of probe.rs.in."""

import shutil

from reach import syntax
from reach.scratch import HERE, Failure, Files, Scratch

PROBE = "core/src/probe.rs"
NODE = "core/src/node/mod.rs"
# Reads and the Lock and Election services run outside the node, so their errors are logged in the simulator. Each
# entry has a file, a function, and a condition on its arguments that binds `status`.
ERRORS = [
    (
        "sim/src/world/run.rs",
        "Run::history",
        "let crate::history::HistoryEvent::Return { outcome: crate::history::Outcome::Failed(status), .. } = event",
    ),
    ("sim/src/world/locks/server.rs", "World::conversation_asks", "let Ask::Done(Err(status)) = &ask"),
]


def with_probes(checkout: Files) -> Files:
    """Returns the workspace with the probes added. Every line keeps its number."""
    files = checkout | {PROBE: (HERE / "probe.rs.in").read_bytes()}
    files["core/src/lib.rs"] += b"pub mod probe;\n"

    def insert(path: str, offset: int, addition: bytes) -> None:
        files[path] = files[path][:offset] + addition + files[path][offset:]

    for name in ("Node::open", "Node::step"):
        insert(NODE, syntax.field(syntax.function(files[NODE], name, NODE), "name").end_byte, b"_unprobed")
    for path, name, condition in ERRORS:
        body = syntax.field(syntax.function(files.get(path, b""), name, path), "body")
        insert(path, body.start_byte + 1, f" if {condition} {{ detcd_core::probe::status(status); }}".encode())
    return files


def build(scratch: Scratch, checkout: Files) -> None:
    """Builds `scratch.simulator` from `checkout`."""
    scratch.write(with_probes(checkout))
    wrapper = shutil.copy(HERE / "instrument", scratch.directory)
    if scratch.cargo("build", *scratch.selection, RUSTC_WRAPPER=str(wrapper)).returncode != 0:
        raise Failure(
            "the instrumented build failed; if the error is in a probe, update probe.rs.in or instrumented.py"
        )
