//! The `detcd-load` command line: load one cluster, or benchmark detcd against etcd.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use detcd_harness::launch;
use detcd_load::bench::{BenchOptions, compare};
use detcd_load::kube::{self, KubeOptions, Remote};
use detcd_load::shapes::{self, ShapesOptions};
use detcd_load::{CpuMeter, LoadOptions, run};

/// Generates closed-loop load on an etcd-compatible cluster and reports throughput, latency and CPU time.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Command {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    load: LoadOptions,
    /// Print the report as one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Start a detcd cluster and an etcd cluster on this machine and benchmark them in alternating rounds.
    #[command(after_help = "Example:\n  detcd-load bench --detcd ./detcd --etcd ./etcd --op put,get")]
    Bench {
        #[command(flatten)]
        options: BenchOptions,
        /// Print the comparison as JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Run a load in the shape of a Kubernetes control plane, on a running cluster or on clusters that it starts.
    #[command(after_help = "Example:\n  detcd-load kube fill,update --detcd ./detcd --objects 10000")]
    Kube {
        #[command(flatten)]
        options: Box<KubeOptions>,
        /// Print the results as JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Run generated loads on detcd and etcd, and fail if detcd alone has errors or takes more CPU time.
    #[command(after_help = "Example:\n  detcd-load shapes --detcd ./detcd --etcd ./etcd --seeds 0..12")]
    Shapes(ShapesOptions),
    /// Write a cluster's objects to standard output, for `kube --values-file`.
    #[command(after_help = "Example:\n  detcd-load dump --prefix /registry/pods/ > pods.dump")]
    Dump {
        #[command(flatten)]
        remote: Remote,
        /// Prefix of the keys to dump.
        #[arg(long, default_value = "/registry/pods/")]
        prefix: String,
    },
    /// Internal: the readers of `kube flood`.
    #[command(name = kube::readers::COMMAND, hide = true)]
    Readers {
        count: usize,
        #[command(flatten)]
        remote: Remote,
        #[command(flatten)]
        flood: kube::readers::Flood,
    },
    /// Internal: execute a program so that it is killed when its parent exits. `bench` starts members this way.
    #[command(name = launch::EXEC, hide = true)]
    Exec {
        program: OsString,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

fn main() -> ExitCode {
    let command = Command::parse();
    let outcome = match command.action {
        None => load(&command.load, command.json),
        Some(Action::Bench { options, json }) => bench(&options, json),
        Some(Action::Kube { options, json }) => run_kube(&options, json),
        Some(Action::Shapes(_)) if !CpuMeter::AVAILABLE => {
            Err("shapes: CPU time and memory can only be measured on Linux".to_owned())
        }
        Some(Action::Shapes(options)) => {
            shapes::run(&options, &mut |line| println!("{line}")).map_err(|error| error.to_string())
        }
        Some(Action::Dump { remote, prefix }) => {
            kube::dump::write(&remote, &prefix, std::io::BufWriter::new(std::io::stdout()))
                .map_err(|error| error.to_string())
        }
        Some(Action::Readers { count, remote, flood }) => {
            kube::readers::run_flood(&remote, count, flood).map_err(|error| error.to_string())
        }
        Some(Action::Exec { program, arguments }) => {
            Err(format!("cannot start {}: {}", program.display(), launch::exec(&program, &arguments)))
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(line) => {
            eprintln!("detcd-load: {line}");
            ExitCode::FAILURE
        }
    }
}

fn load(options: &LoadOptions, json: bool) -> Result<(), String> {
    if !options.server_pids.is_empty() && !CpuMeter::AVAILABLE {
        return Err("--server-pids: CPU time can only be measured on Linux".to_owned());
    }
    let report = run(options).map_err(|error| error.to_string())?;
    if json {
        println!("{}", report.json());
    } else {
        print!("{report}");
    }
    if report.operations == 0 {
        return Err(format!("no operation succeeded: {}", report.first_error.unwrap_or_default()));
    }
    if !options.server_pids.is_empty() && report.server_cpu.is_none() {
        return Err("--server-pids: a process has exited, or its CPU time cannot be read".to_owned());
    }
    Ok(())
}

fn run_kube(options: &KubeOptions, json: bool) -> Result<(), String> {
    let results = kube::run(options, &mut |line| eprintln!("{line}")).map_err(|error| error.to_string())?;
    if json {
        println!("{}", results.json());
    } else {
        print!("{results}");
    }
    Ok(())
}

fn bench(options: &BenchOptions, json: bool) -> Result<(), String> {
    let comparison = compare(options, &mut |line| eprintln!("{line}")).map_err(|error| error.to_string())?;
    if json {
        println!("{}", comparison.json());
    } else {
        print!("{comparison}");
    }
    Ok(())
}
