//! Counts the system calls and instructions of processes with `perf stat`.

use std::io::{self, Read, Write};
use std::process::{Child, Command, Stdio};

const SYSTEM_CALLS: &str = "raw_syscalls:sys_enter";
const INSTRUCTIONS: &str = "instructions";

/// What all members together executed per operation. A count is `None` if it was not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    /// The number of system calls.
    pub system_calls: Option<f64>,
    /// The number of instructions, including the kernel's. Many virtual machines have no counter for them.
    pub instructions: Option<f64>,
}

/// A running `perf stat`. It ends when this is dropped.
pub struct Counters(Child);

impl Counters {
    pub fn start(pids: &[u32]) -> io::Result<Counters> {
        let pids = pids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        // perf counts while `cat` runs: an echo shows that it has begun, and closing its input ends it.
        let mut child = Command::new("perf")
            .args(["stat", "-x,", "-e", SYSTEM_CALLS, "-e", INSTRUCTIONS, "-p", &pids, "--", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let (input, output) = child.stdin.as_mut().zip(child.stdout.as_mut()).expect("both are piped");
        match input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0])) {
            Ok(()) => Ok(Counters(child)),
            Err(_) => Err(failure(&Counters(child).output()?)),
        }
    }

    pub fn stop(self, operations: u64) -> io::Result<Counts> {
        parse(&self.output()?, operations)
    }

    fn output(self) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.0.wait_with_output()?.stderr).into_owned())
    }
}

fn failure(output: &str) -> io::Error {
    io::Error::other(output.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn parse(output: &str, operations: u64) -> io::Result<Counts> {
    // A CPU with two kinds of cores has a line for each.
    let count = |event: &str| {
        let lines = output.lines().filter(|line| line.contains(event));
        let counts = lines.filter_map(|line| line.split_once(',')?.0.parse::<f64>().ok());
        Some(counts.reduce(|sum, count| sum + count)? / operations as f64)
    };
    let counts = Counts { system_calls: count(SYSTEM_CALLS), instructions: count(INSTRUCTIONS) };
    if counts == Counts::default() { Err(failure(output)) } else { Ok(counts) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_per_operation_and_an_unsupported_counter_is_left_out() {
        let output = "<not supported>,,instructions,0,100.00,,\n29,,raw_syscalls:sys_enter,1644396,100.00,,\n";
        assert_eq!(parse(output, 2).ok(), Some(Counts { system_calls: Some(14.5), instructions: None }));
        assert_eq!(parse(&output.replace("<not supported>", "800"), 2).expect("it has both").instructions, Some(400.0));
        assert_eq!(parse("Error:\nNo permission\n", 2).expect_err("no counts").to_string(), "Error: No permission");
    }
}
