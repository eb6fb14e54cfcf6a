//! The checks of `detcd takeover`, and its stop command.

use etcd_client::{AlarmAction, AlarmType};

use super::*;

#[test]
fn a_takeover_finds_that_the_standby_has_copied_a_diverged_member() {
    let Some(program) = etcd::peer("a standby of a diverged etcd member") else { return };
    let mut source = Cluster::start(&ClusterOptions { program, members: 3, flags: Vec::new() }).expect("it comes up");
    with_client(&source, async |client| client.put("k", "the original value", None).await).expect("it writes");
    // A linearizable read, so that the member has applied the put.
    keys(&source);
    alter_original_value(&mut source, 0);
    let flags = vec![format!("--standby-of={}", source.endpoints()[0])];
    let standby = Cluster::start(&ClusterOptions { flags, ..sole(&launch::detcd()) }).expect("the standby comes up");
    wait_for("a comparison", || errors(&standby).contains("at revision 2"));
    let (is_done, said) = takeover(&standby, &["--stop-command", "false"]);
    assert!(!is_done && said.contains("another hash at revision 2"), "{said}");
    with_client(&source, async |client| client.compact(2, None).await).expect("it compacts");
    source.terminate(1).expect("it stops");
    source.restart(1).expect("it restarts");
    let (is_done, said) = takeover(&standby, &["--dry-run"]);
    assert!(!is_done && !said.contains("a compaction kept"), "{said}");
}

#[test]
fn a_dry_run_tells_users_that_change_from_a_voter_with_other_users() {
    let Some(program) = etcd::peer("a takeover from an etcd whose users change") else { return };
    let mut source = Cluster::start(&ClusterOptions { program, members: 3, flags: Vec::new() }).expect("it comes up");
    let standby = standby_of_first(&source);
    let mut roles: u64 = 0;
    for _ in 0..3 {
        let (_, said) = std::thread::scope(|scope| {
            let dry_run = scope.spawn(|| takeover(&standby, &["--dry-run"]));
            with_client(&source, async |client| {
                while !dry_run.is_finished() {
                    roles += 1;
                    client.role_add(format!("role {roles}")).await.expect("it adds");
                    tokio::time::sleep(std::time::Duration::from_millis(2)).await;
                }
            });
            dry_run.join().expect("no panic")
        });
        assert!(!said.contains("other data"), "{said}");
    }
    wait_for("a dry run that passes", || takeover(&standby, &["--dry-run"]).0);

    let stored = |revision: u64| [&b"authRevision"[..], &revision.to_be_bytes()].concat();
    alter_database(&mut source, 2, &stored(roles + 1), &stored(roles + 2));
    let difference = format!("auth revision {} against {}", roles + 1, roles + 2);
    wait_for("the refusal", || takeover(&standby, &["--dry-run"]).1.contains(&difference));
}

#[test]
fn a_source_that_refuses_tls_is_not_taken_for_lost() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let standby = standby_of(&source, 1, &[]);
    let url = source.endpoints()[0].replace("http:", "https:");
    let (is_done, said) = takeover(&standby, &["--force", "--source-endpoints", &url]);
    assert!(!is_done && said.contains("the source runs, but not with these flags") && !writes(&standby), "{said}");
}

#[test]
fn a_source_is_not_taken_for_lost_if_only_the_listed_member_is_down() {
    let options = ClusterOptions { program: launch::detcd(), members: 3, flags: Vec::new() };
    let mut source = Cluster::start(&options).expect("it comes up");
    let standby = standby_of_first(&source);
    wait_for("the members", || takeover(&standby, &["--dry-run"]).0);
    source.kill(0);
    let put = async || Client::connect(&source.endpoints()[1..], None).await?.put("k", "", None).await;
    wait_for("a leader", || block_on(put()).is_ok());
    let (is_done, said) = takeover(&standby, &["--force"]);
    assert!(!is_done && said.contains("the source still serves") && !writes(&standby), "{said}");
}

#[test]
fn a_takeover_fails_on_a_cluster_that_never_was_a_standby() {
    let cluster = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let (is_done, said) = takeover(&cluster, &["--stop-command", "true"]);
    assert!(!is_done && said.contains("has not taken over"), "{said}");
}

#[test]
fn an_undo_fails_if_it_leaves_the_fence_of_an_earlier_seed() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let first = standby_of_first(&source);
    let second = standby_of_first(&source);
    let (is_done, said) = takeover(&first, &["--stop-command", "true", "--timeout", "200ms"]);
    assert!(!is_done && !writes(&source), "{said}");
    let (is_done, said) = takeover(&second, &["--undo"]);
    assert!(!is_done && said.contains("still fenced") && !writes(&source), "{said}");
}

#[test]
fn a_takeover_finds_a_voter_that_lacks_a_lease() {
    let Some(program) = etcd::peer("a takeover from an etcd whose leases differ") else { return };
    let mut source = Cluster::start(&ClusterOptions { program, members: 3, flags: Vec::new() }).expect("it comes up");
    // The ID as a varint, in the lease's record.
    let id = etcd_client::LeaseGrantOptions::new().with_id(0x1234_5678);
    with_client(&source, async |client| client.lease_grant(900, Some(id)).await).expect("it grants");
    assert!(writes(&source));
    let standby = standby_of_first(&source);
    alter_database(&mut source, 2, b"\x08\xf8\xac\xd1\x91\x01", b"\x08\xf9\xac\xd1\x91\x01");
    wait_for("the refusal", || takeover(&standby, &["--stop-command", "false"]).1.contains("only one has the lease"));
    assert!(writes(&source));
}

#[test]
fn a_lease_that_is_granted_again_gets_its_new_ttl() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let id = || Some(etcd_client::LeaseGrantOptions::new().with_id(7));
    with_client(&source, async |client| client.lease_grant(100, id()).await).expect("it grants");
    let standby = standby_of_first(&source);
    with_client(&source, async |client| {
        client.lease_revoke(7).await.expect("it revokes");
        client.lease_grant(900, id()).await.expect("it grants");
    });
    let (is_done, said) = takeover(&standby, &["--stop-command", &format!("kill -9 {}", source.pids()[0])]);
    let lease = with_client(&standby, async |client| client.lease_time_to_live(7, None).await);
    assert!(is_done && lease.is_ok_and(|lease| lease.granted_ttl() == 900), "{said}");
}

#[test]
fn lower_limits_and_a_mistyped_port_are_refused_unless_they_are_accepted() {
    let Some(program) = etcd::peer("a standby with other settings than etcd") else { return };
    for (of_source, of_standby, cause, kind) in [
        ("--max-txn-ops=129", "--max-txn-ops=128", "higher --max-txn-ops", "limits"),
        ("--max-request-bytes=2000100", "--max-request-bytes=2000000", "higher --max-request-bytes", "limits"),
        ("--quota-backend-bytes=3000000000", "--max-txn-ops=200", "--quota-backend-bytes", "limits"),
        ("--max-txn-ops=128", "--takeover-listen-urls=http://127.0.0.1:1", "is not a URL of the source", "addresses"),
    ] {
        let source = Cluster::start(&ClusterOptions { flags: vec![of_source.into()], ..sole(&program) });
        let source = source.expect("it comes up");
        let standby = standby_of(&source, 1, &[of_standby]);
        wait_for("equal hashes", || metric(&standby, "detcd_standby_equal_revision") > 0);
        let (is_done, said) = takeover(&standby, &["--stop-command", "false"]);
        assert!(!is_done && said.contains(cause) && said.contains(&format!("--accept {kind} ")), "{said}");
        assert!(writes(&source));
        let (is_done, said) = takeover(&standby, &["--dry-run", "--accept", kind]);
        assert!(is_done && said.contains(cause), "{said}");
    }
}

#[test]
fn a_stop_command_that_times_out_ends_with_its_children() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let standby = standby_of_first(&source);
    // The children share the command's output, which is read to its end. `timeout` leaves the process group.
    let wrapper = if cfg!(target_os = "linux") { "timeout 600" } else { "" };
    let command = format!("(sleep 600; kill -9 {}) & {wrapper} sleep 600", source.pids()[0]);
    let (is_done, said) = takeover(&standby, &["--stop-command", &command, "--timeout", "200ms"]);
    assert!(!is_done && said.contains("timed out") && said.contains("other machines"), "{said}");
    assert!(takeover(&standby, &["--undo"]).0 && writes(&source));
}

#[test]
fn the_standby_is_promoted_while_the_stop_command_still_runs() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let standby = standby_of_first(&source);
    let flag = source.folder().join("may end");
    let command = format!("kill -9 {}; until [ -e '{}' ]; do sleep 0.05; done", source.pids()[0], text(&flag));
    std::thread::scope(|scope| {
        let run = scope.spawn(|| takeover(&standby, &["--stop-command", &command, "--timeout", "10m"]));
        wait_for("the promotion", || metric(&standby, "detcd_standby_status{state=\"promoted\"}") == 1);
        assert!(writes(&standby) && !run.is_finished());
        std::fs::write(&flag, "").expect("it is written");
        let (is_done, said) = run.join().expect("no panic");
        assert!(is_done && !said.contains("warning"), "{said}");
    });
}

#[test]
fn the_standby_lifts_a_fence_that_arrives_after_its_takeover_was_called_off() {
    let Some(program) = etcd::peer("a late fence in etcd") else { return };
    let source = Cluster::start(&sole(&program)).expect("it comes up");
    let standby = standby_of_first(&source);
    assert!(!takeover(&standby, &["--stop-command", "true", "--timeout", "200ms"]).0);
    let listed = with_client(&source, async |client| client.alarm(AlarmAction::Get, AlarmType::None, None).await);
    let fence = listed.expect("it lists").alarms()[0].member_id();
    assert!(takeover(&standby, &["--undo"]).0);
    let mut options = etcd_client::AlarmOptions::new();
    options.with_member(fence);
    let raise =
        async |client: &mut Client| client.alarm(AlarmAction::Activate, AlarmType::Corrupt, Some(options)).await;
    assert_eq!(with_client(&source, raise).expect("it is raised").alarms().len(), 1);
    wait_for("a write", || writes(&source));
}

#[test]
fn takeover_urls_that_cannot_be_bound_together_are_refused() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let url = source.endpoints().remove(0);
    let both = format!("--takeover-listen-urls={url},{}", url.replace("127.0.0.1", "localhost"));
    let standby = standby_of(&source, 1, &[&both]);
    wait_for("the refusal", || takeover(&standby, &["--dry-run"]).1.contains("cannot be bound beside"));
}

#[test]
fn a_standby_that_rejects_its_sources_jwts_does_not_take_over() {
    let folder = tempfile::tempdir().expect("a folder");
    let key = folder.path().join("key");
    std::fs::write(&key, "a secret of the source").expect("it is written");
    let jwt = format!("--auth-token=jwt,priv-key={},sign-method=HS256", text(&key));
    let flags = vec![jwt.clone(), "--bcrypt-cost=4".into()];
    let source = Cluster::start(&ClusterOptions { flags, ..sole(&launch::detcd()) }).expect("it comes up");
    with_client(&source, async |client| {
        client.user_add("root", "word", None).await.expect("it adds");
        client.user_grant_role("root", "root").await.expect("it grants");
        client.auth_enable().await.expect("it enables");
    });
    for (flag, expected) in [("--auth-token=simple", "rejects the source's JWTs"), (&jwt, "the takeover can begin")] {
        let standby = standby_of(&source, 1, &["--standby-user=root:word", flag]);
        wait_for(expected, || takeover(&standby, &["--dry-run", "--user=root:word"]).1.contains(expected));
    }
}
