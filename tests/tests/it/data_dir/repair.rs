//! Tests that a member with a corrupt WAL tail is repaired from its peers, using real processes and a flipped bit.

use std::fs::OpenOptions;
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use detcd_tests::cluster::{Cluster, ClusterError, ClusterOptions};
use detcd_tests::{block_on, launch};
use etcd_client::{Client, GetOptions};

/// The number of attempts. One is inconclusive if a watermark covers the write before the member is killed.
const ATTEMPTS: usize = 5;

/// How long a member may take to catch up.
const WITHIN: Duration = Duration::from_secs(20);

/// Whether `client`'s member has the key in its own store.
async fn has(client: &mut Client, key: &str) -> bool {
    let own = GetOptions::new().with_serializable();
    client.get(key, Some(own)).await.is_ok_and(|found| found.count() == 1)
}

async fn wait_for(client: &mut Client, key: &str) {
    let start = Instant::now();
    while !has(client, key).await {
        assert!(start.elapsed() < WITHIN, "the member does not get {key}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Flips a bit in the last byte that was written to the only segment of a log.
fn rot_the_end(data_dir: &Path) {
    let folder = data_dir.join("member").join("wal");
    let names = std::fs::read_dir(&folder).expect("the log's folder").map(|entry| entry.expect("an entry").path());
    let segment = names.filter(|path| path.extension().is_some_and(|ending| ending == "wal")).max().expect("a segment");
    let mut file = OpenOptions::new().read(true).write(true).open(segment).expect("the segment can be written");
    let mut content = Vec::new();
    file.read_to_end(&mut content).expect("the segment can be read");
    let last = content.iter().rposition(|byte| *byte != 0).expect("something is written");
    file.seek(SeekFrom::Start(last as u64)).expect("the byte is there");
    file.write_all(&[content[last] ^ 0x40]).expect("the byte can be written");
}

/// Corrupts the end of a follower's WAL right after a write was acknowledged, and restarts it. Returns its log output
/// once it is repaired, or `None` if a watermark already covered the write and the member refuses to start.
async fn repaired() -> Option<String> {
    // Watermarks are written on ticks, so slow ticks leave time to kill the member before the next one.
    let flags = ["--heartbeat-interval=500", "--election-timeout=2500"].map(String::from).to_vec();
    let mut cluster = Cluster::start(&ClusterOptions { flags, ..ClusterOptions::three(launch::detcd()) }).expect("up");
    let url = |cluster: &Cluster, place: usize| cluster.members()[place].client_url();
    let mut others = Client::connect([url(&cluster, 0)], None).await.expect("it serves");
    let mut member = Client::connect([url(&cluster, 2)], None).await.expect("it serves");
    others.put("acknowledged", "once", None).await.expect("it writes");
    wait_for(&mut member, "acknowledged").await;
    cluster.kill(2);
    rot_the_end(&cluster.members()[2].data_dir());
    match cluster.restart(2) {
        Ok(()) => {}
        Err(ClusterError::Ended { log, .. }) => {
            assert!(log.contains("data is damaged"), "{log}");
            return None;
        }
        Err(error) => panic!("{error}"),
    }
    let mut member = Client::connect([url(&cluster, 2)], None).await.expect("it serves");
    wait_for(&mut member, "acknowledged").await;
    // The repaired member votes again: it must form a quorum with the only other one that is left.
    cluster.kill(1);
    let start = Instant::now();
    while others.put("later", "again", None).await.is_err() {
        assert!(start.elapsed() < 2 * WITHIN, "two members of three can write");
    }
    wait_for(&mut member, "later").await;
    Some(cluster.members()[2].log())
}

#[test]
fn a_member_whose_log_rotted_at_its_end_gets_it_back_from_the_others() {
    let log = (0..ATTEMPTS).find_map(|_| block_on(repaired())).expect("one attempt is faster than the marks");
    assert!(log.contains("repairing the log from the leader"), "it says what it does: {log}");
}
