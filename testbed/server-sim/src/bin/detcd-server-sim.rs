//! `detcd-sim` with the server level. The code is in `detcd-serve`.

fn main() -> std::process::ExitCode {
    detcd_build::programs::exec_server_level("detcd-server-sim")
}
