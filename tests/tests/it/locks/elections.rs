//! Tests that an election has one leader at a time and that observers are notified.

use bytes::Bytes;
use detcd_core::proto::v3electionpb as pb;
use tonic::{Code, Streaming};

use super::client::{QUIET, TIMEOUT, three_members};

/// Returns the key and value of the next leader that an observer receives.
async fn next(observer: &mut Streaming<pb::LeaderResponse>) -> (Bytes, Bytes) {
    let response = tokio::time::timeout(TIMEOUT, observer.message()).await.expect("in time");
    let response = response.expect("no error").expect("no end");
    assert!(response.header.expect("a header").revision > 1);
    let kv = response.kv.expect("a key");
    (kv.key, kv.value)
}

fn named(name: &'static str) -> pb::LeaderRequest {
    pb::LeaderRequest { name: Bytes::from_static(name.as_bytes()) }
}

#[tokio::test(flavor = "multi_thread")]
async fn candidates_on_different_members_lead_one_after_the_other_and_observers_see_it() {
    let (_cluster, clients) = three_members().await;
    let leases = [clients[0].grant(60).await, clients[1].grant(60).await];
    let keys = leases.map(|lease| Bytes::from(format!("e/{lease:x}")));
    // In its own task, because a server may withhold the response headers until there is a leader.
    let client = clients[2].clone();
    let early = tokio::spawn(async move { client.elections().observe(named("e")).await });
    tokio::time::sleep(QUIET).await;
    let first = clients[0].campaign("e", leases[0], "one").await.expect("nobody is before it");
    let leader = first.leader.expect("a key");
    assert_eq!((&leader.name[..], &leader.key, leader.lease), (&b"e"[..], &keys[0], leases[0]));
    let mut early = early.await.expect("no panic").expect("a stream").into_inner();
    assert_eq!(next(&mut early).await, (keys[0].clone(), "one".into()));
    let mut late = clients[0].elections().observe(named("e")).await.expect("a stream").into_inner();
    assert_eq!(next(&mut late).await, (keys[0].clone(), "one".into()));

    let mut second = clients[1].runs("e", leases[1], "two", 2).await;
    second.waits_on().await;
    let proclaim = pb::ProclaimRequest { leader: Some(leader.clone()), value: "uno".into() };
    clients[2].elections().proclaim(proclaim).await.expect("it leads");
    for observer in [&mut early, &mut late] {
        assert_eq!(next(observer).await, (keys[0].clone(), "uno".into()));
    }
    let response = clients[1].elections().leader(named("e")).await.expect("somebody leads").into_inner();
    let kv = response.kv.expect("a key");
    assert_eq!((kv.key, kv.create_revision), (keys[0].clone(), leader.rev));

    clients[2].elections().resign(pb::ResignRequest { leader: Some(leader) }).await.expect("resigned");
    let done = second.end().await.expect("its turn");
    assert_eq!(done.leader.expect("a key").key, keys[1]);
    for observer in [&mut early, &mut late] {
        assert_eq!(next(observer).await, (keys[1].clone(), "two".into()));
    }
    // Revoking the leader's lease ends its leadership.
    clients[0].revoke(leases[1]).await;
    let error = clients[0].elections().leader(named("e")).await.expect_err("nobody leads");
    assert_eq!((error.code(), error.message()), (Code::Unknown, "election: no leader"));
    let third = clients[0].campaign("e", leases[0], "three").await.expect("nobody is before it");
    assert_eq!(third.leader.expect("a key").key, keys[0]);
    assert_eq!(next(&mut late).await, (keys[0].clone(), "three".into()));
}

/// The values far exceed the stream's flow control window. A slow observer must block no writer and miss no value.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_observer_receives_every_value_in_order() {
    const VALUES: usize = 60;
    let (_cluster, clients) = three_members().await;
    let lease = clients[0].grant(60).await;
    let leader = clients[0].campaign("e", lease, "begin").await.expect("nobody is before it").leader;
    let mut observer = clients[1].elections().observe(named("e")).await.expect("a stream").into_inner();
    assert_eq!(next(&mut observer).await.1, "begin");
    for number in 0..VALUES {
        let value = Bytes::from(vec![u8::try_from(number).expect("small"); 50_000]);
        let proclaim = pb::ProclaimRequest { leader: leader.clone(), value };
        clients[0].elections().proclaim(proclaim).await.expect("it leads");
    }
    for number in 0..VALUES {
        let (_, value) = next(&mut observer).await;
        assert_eq!((usize::from(value[0]), value.len()), (number, 50_000));
    }
}
