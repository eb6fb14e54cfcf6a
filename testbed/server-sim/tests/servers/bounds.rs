//! The bounds that `detcd-sim serve` counts as not measured (`docs/reference/testbed.md`, "Bounds").

use std::time::Duration;

use detcd_server_sim::Outcome;
use etcd_client::Client;

use crate::reruns::{Control, drive_with_control, scenario};

const CRASH: &str = "{ kind = 'power-loss', at_ms = 10, duration_ms = 500 }";

/// Runs `program` under `faults`, with a `bound` that nothing exceeds. The run must be inconclusive for `reason`.
async fn assert_unmeasured(
    faults: &str,
    bound: &str,
    flags: &[&str],
    reason: &str,
    program: impl AsyncFnMut(Client, Control) -> Outcome<bool>,
) -> Outcome {
    let file = scenario(faults)?;
    std::fs::write(&file, std::fs::read_to_string(&file)? + &format!("\nexpect.{bound} = 600_000"))?;
    let path = file.path().to_string_lossy();
    let result = drive_with_control(&[&[&*path], flags].concat(), program).await?;
    assert_eq!(result["verdict"], "inconclusive", "{faults}, {bound}: {result:#}");
    assert!(result["detail"].to_string().contains(reason), "{faults}, {bound}: {result:#}");
    Ok(())
}

/// Lets the faults begin, and waits for a crash. It might fall between two calls, but cuts a watch for certain.
async fn meet_crash(client: &mut Client, control: &Control) -> Outcome {
    let mut watch = client.watch("unchanged", None).await?;
    watch.message().await?;
    control.post("begin").await?;
    while watch.message().await.is_ok() {}
    Ok(())
}

#[tokio::test]
async fn an_outage_that_no_member_could_see_is_not_measured() -> Outcome {
    let program = async |mut client: Client, _| {
        let mut watch = client.watch("k", None).await?;
        client.get("k", None).await?;
        while client.put("other", "v", None).await.is_ok() {}
        while watch.message().await.is_ok() {}
        while client.put("other", "v", None).await.is_err() {}
        Ok(true)
    };
    let late = "{ kind = 'isolate', at_ms = 25_000, duration_ms = 500 }";
    let long = "{ kind = 'delay', at_ms = 0, duration_ms = 25_000, strength = 1 }";
    let rare = "{ kind = 'isolate', per_minute = 1, duration_ms = 500 }";
    let cases = [
        (CRASH, "", "write_outage_ms_max", "was not measured"),
        (CRASH, "", "failed_max", "was not measured"),
        ("{ kind = 'sync-error', at_ms = 10 }", "", "write_outage_ms_max", "`sync-error` kept from the members"),
        ("{ kind = 'write-error', at_ms = 10 }", "", "write_outage_ms_max", "`write-error` kept from the members"),
        (CRASH, late, "failed_max", "`isolate` did not start"),
        (CRASH, long, "failed_max", "`delay` was still active"),
        (CRASH, rare, "failed_max", "the fault `isolate`"),
    ];
    for (fault, more, bound, reason) in cases.into_iter().step_by(detcd_core::testing::sized(4, 1)) {
        let faults = format!("{fault}, {more}");
        assert_unmeasured(&faults, bound, &["--ready-after-calls=10"], reason, program).await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_outage_is_not_measured_if_the_program_heals_its_fault_or_never_sees_a_recovery() -> Outcome {
    for (duration, heals, flags, reason) in [
        (", duration_ms = 5_000", true, &[][..], "called `heal`"),
        ("", false, &[], "recover from"),
        ("", false, &["--only=sync-stall@2010ms"], "recover from"),
    ] {
        let program = async |mut client: Client, control: Control| {
            while tokio::time::timeout(Duration::from_secs(1), client.put("k", "v", None)).await.is_ok() {}
            if heals {
                control.post("heal").await?;
                client.put("k", "v", None).await?;
            }
            Ok(true)
        };
        let fault = format!("{{ kind = 'sync-stall', at_ms = 10{duration} }}");
        assert_unmeasured(&fault, "write_outage_ms_max", flags, reason, program).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_read_does_not_show_that_writes_have_recovered() -> Outcome {
    let program = async |mut client: Client, control: Control| {
        client.put("k", "v", None).await?;
        meet_crash(&mut client, &control).await?;
        while client.get("k", None).await.is_err() {}
        Ok(true)
    };
    assert_unmeasured(CRASH, "write_outage_ms_max", &["--ready-on-begin"], "recover from", program).await
}

#[tokio::test]
async fn the_lag_of_a_watch_that_was_cut_is_not_measured() -> Outcome {
    let program = async |mut client: Client, control: Control| {
        let mut watch = client.watch("k", None).await?;
        watch.message().await?;
        client.put("k", "v", None).await?;
        watch.message().await?;
        meet_crash(&mut client, &control).await?;
        while client.get("k", None).await.is_err() {}
        Ok(true)
    };
    assert_unmeasured(CRASH, "watch_lag_p99_ms_max", &["--ready-on-begin"], "watch that was cut", program).await
}

#[tokio::test]
async fn lost_leases_are_not_measured_if_one_expires_beside_a_cut() -> Outcome {
    let program = async |mut client: Client, control: Control| {
        let lease = client.lease_grant(2, None).await?.id();
        client.lease_keep_alive(lease).await?;
        meet_crash(&mut client, &control).await?;
        while !client.leases().await.is_ok_and(|list| list.leases().is_empty()) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(true)
    };
    assert_unmeasured(CRASH, "leases_lost_max", &["--ready-on-begin"], "a lease has expired", program).await
}
