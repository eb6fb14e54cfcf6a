//! Runs the example programs in simulation, under the scenario `clients`. `DETCD_SEEDS` selects more seeds.
#![allow(dead_code, reason = "each program has a `main`")]

// The programs are compiled into this test, which stands in for their library to replace stdout and signals.
extern crate detcd_examples as library;
extern crate self as detcd_examples;

#[path = "src/bin/config.rs"]
mod config;
#[path = "src/bin/leader.rs"]
mod leader;
#[path = "src/bin/lock.rs"]
mod lock;
#[path = "src/bin/services.rs"]
mod services;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use clap::Parser;
use detcd_server_sim::{Outcome, Sim, Test};
use etcd_client::Client;
use library::{AppError, Cluster, Lease, Pairs, a_few_times, connect_options, follow, retry_while};
use tokio::time::sleep;

thread_local! {
    static PRINTED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn print_line(line: impl std::fmt::Display) {
    PRINTED.with_borrow_mut(|printed| printed.push(line.to_string()));
}

async fn stopped() -> std::io::Result<()> {
    std::future::pending().await
}

async fn client(sim: Sim) -> Client {
    sim.connect(sim.endpoints(), Some(connect_options())).await.expect("it connects lazily")
}

/// Waits for a condition. The run fails if it is not met soon after the faults.
async fn eventually(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(Duration::from_millis(100)).await;
    }
}

fn times_printed(text: &str) -> usize {
    PRINTED.with_borrow(|printed| printed.iter().filter(|line| line.contains(text)).count())
}

/// A command may give up if it has lost its lock or the cluster is unavailable, but for no other reason.
fn expect_excusable(result: Result<(), AppError>) {
    let excuses = ["cluster unavailable", "lost the lock", "lease not found", "session is expired", "has changed"];
    if let Err(AppError(error)) = result {
        assert!(excuses.iter().any(|excuse| error.contains(excuse)), "{error}");
    }
}

async fn lock_holders_count_in_turn(sim: Sim) -> Outcome {
    sim.check(|keys| {
        if let Some(counter) = keys.changed().find(|kv| kv.key == "counter") {
            assert_eq!(counter.value, counter.version.to_string());
            assert!(keys.with_prefix("counting/").next().is_some(), "nobody holds the lock");
        }
    });
    for name in ["ann", "bob"] {
        sim.spawn(name, async move || {
            loop {
                expect_excusable(lock::run(client(sim).await, Parser::parse_from(["", name, "--writes=4"])).await);
            }
        });
    }
    sim.outlast_faults().await?;
    let mut numbers: Vec<String> =
        PRINTED.take().iter().filter_map(|it| Some(it.split_once("counts")?.1.into())).collect();
    numbers.sort();
    assert!(numbers.is_sorted_by(|one, next| one < next), "a number was counted twice: {numbers:?}");
    eventually(|| times_printed("ann counts") > 0 && times_printed("bob counts") > 0).await;
    Ok(())
}

async fn only_the_leader_works(sim: Sim) -> Outcome {
    sim.check(|keys| {
        let oldest = keys.with_prefix("leader/").min_by_key(|kv| kv.create_revision);
        let mut steps = keys.changed().filter(|kv| String::from_utf8_lossy(&kv.value).contains("step"));
        assert!(steps.all(|kv| Some(kv) == oldest), "a follower has proclaimed");
    });
    for name in ["ann", "bob"] {
        sim.spawn(name, async move || {
            Ok(leader::run(client(sim).await, Parser::parse_from(["", name])).await.map_err(|it| it.0)?)
        });
    }
    sim.outlast_faults().await?;
    PRINTED.take();
    eventually(|| {
        PRINTED.with_borrow(|all| all.last().is_some_and(|it| it.contains("step") && times_printed(it) >= 2))
    })
    .await;
    Ok(())
}

async fn a_listener_gets_the_last_setting(sim: Sim) -> Outcome {
    let config = async move |line: &str| config::run(client(sim).await, Parser::parse_from(line.split(' '))).await;
    let mut last = None;
    sim.check(move |keys| {
        let value = keys.get("shop/rate").map(|kv| kv.value.clone());
        assert_ne!(std::mem::replace(&mut last, value.clone()), value, "a setting was applied twice");
    });
    sim.spawn("listener", async move || Ok(config("config listen shop/").await.map_err(|it| it.0)?));
    let is_over = Rc::new(Cell::new(false));
    let must_stop = Rc::clone(&is_over);
    let writer = sim.spawn("writer", async move || {
        while !must_stop.get() {
            expect_excusable(config(&format!("config set shop/rate {}", sim.random())).await);
            sleep(Duration::from_millis(700)).await;
        }
        Ok(())
    });
    sim.outlast_faults().await?;
    is_over.set(true);
    writer.join().await;
    while config("config set shop/rate last").await.is_err() {}
    config("config history shop/rate").await.map_err(|it| it.0)?;
    eventually(|| times_printed("shop/rate = last") > 0).await;
    Ok(())
}

async fn exactly_the_live_services_are_listed(sim: Sim) -> Outcome {
    let [first, _] = ["services/a", "services/b"].map(|key| {
        sim.spawn(key, async move || {
            services::stay_registered(&client(sim).await, key, "address", 5).await;
            Ok(())
        })
    });
    let listed = Rc::new(RefCell::new(Pairs::new()));
    let mirror = Rc::clone(&listed);
    sim.spawn("caller", async move || {
        Ok(follow(&mut client(sim).await, "services/", |pairs| mirror.borrow_mut().clone_from(pairs)).await?)
    });
    sim.outlast_faults().await?;
    eventually(|| listed.borrow().len() == 2).await;
    first.crash(Duration::MAX);
    eventually(|| listed.borrow().keys().eq(["services/b"])).await;
    Ok(())
}

fn run(name: &str, body: impl AsyncFn(Sim) -> Outcome + Send + Sync + 'static) {
    Test::new(name).seeds(0..detcd_core::testing::sized(1, 2)).out(env!("CARGO_TARGET_TMPDIR")).run(async move |sim| {
        PRINTED.take();
        body(sim).await
    });
}

#[test]
fn the_lock_example_survives_faults() {
    run("lock", lock_holders_count_in_turn);
}

#[test]
fn the_leader_example_survives_faults() {
    run("leader", only_the_leader_works);
}

#[test]
fn the_config_example_survives_faults() {
    run("config", a_listener_gets_the_last_setting);
}

#[test]
fn the_services_example_survives_faults() {
    run("services", exactly_the_live_services_are_listed);
}
