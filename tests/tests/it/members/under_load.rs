//! Grows a cluster from one member to five, replaces all five, and shrinks it to one, while clients read, write and
//! watch and members are killed. The simulator's checkers verify the client history.

use std::time::Duration;

use detcd_core::seed::draw_below;
use detcd_scenarios::check;
use detcd_tests::cluster::{Cluster, ClusterError, ClusterOptions};
use detcd_tests::history::{Crowd, Done, Load, RealRun, run_through};
use detcd_tests::{etcd, launch};

use crate::members::{WITHIN, operator, urls};

/// How many members there are at most.
const MOST: usize = 5;

/// Draws the kills.
const SEED: u64 = 1;

/// A cluster whose members come and go.
struct Changing<'a> {
    cluster: &'a mut Cluster,
    load: &'a Load,
    /// The members that there are: their places and ids.
    present: Vec<(usize, u64)>,
    /// Changes so far.
    changes: u64,
    done: Done,
}

impl Changing<'_> {
    fn urls(&self) -> Vec<String> {
        let places: Vec<usize> = self.present.iter().map(|(place, _)| *place).collect();
        urls(self.cluster, &places)
    }

    fn draw(&self, what: u64, below: usize) -> usize {
        let below = u64::try_from(below).expect("few");
        usize::try_from(draw_below(SEED, &[self.changes, what], below)).expect("few")
    }

    /// Kills a member, which starts again while the next change is under way.
    fn kill_any(&mut self) -> Result<usize, ClusterError> {
        self.changes += 1;
        let (victim, _) = self.present[self.draw(0, self.present.len())];
        self.done.kill(self.cluster, self.load.recorder(), victim);
        std::thread::sleep(Duration::from_millis(100 * u64::try_from(self.draw(1, 4)).expect("few")));
        self.cluster.launch(victim)?;
        Ok(victim)
    }

    /// One more joins; every other one as a learner, which is promoted.
    async fn grow(&mut self) -> Result<(), ClusterError> {
        let victim = self.kill_any()?;
        let places: Vec<usize> = self.present.iter().map(|(place, _)| *place).collect();
        let place = self.cluster.prepare_joining(&places);
        let is_learner = place.is_multiple_of(2);
        let id = operator::add(&self.urls(), &self.cluster.members()[place].peer_url(), is_learner).await;
        self.done.joined.push(id);
        self.cluster.restart(place)?;
        if is_learner {
            operator::promote(&self.urls(), id).await;
        }
        self.present.push((place, id));
        self.load.endpoints().set(self.urls());
        self.cluster.wait_ready(victim)
    }

    /// The member that came `order`th among those that are there leaves. It may be one that was just killed.
    async fn shrink(&mut self, order: usize) -> Result<(), ClusterError> {
        let victim = self.kill_any()?;
        let (place, id) = self.present.remove(order);
        operator::remove(&self.urls(), id).await;
        self.load.endpoints().set(self.urls());
        let status = self.cluster.wait_exit(place, WITHIN)?;
        assert!(status.success(), "a removed member ended with {status}: {}", self.cluster.members()[place].log());
        if victim == place { Ok(()) } else { self.cluster.wait_ready(victim) }
    }
}

/// One round of it all.
async fn change_all(changing: &mut Changing<'_>) -> Result<(), ClusterError> {
    while changing.present.len() < MOST {
        changing.grow().await?;
    }
    for _ in 0..MOST {
        changing.grow().await?;
        changing.shrink(0).await?;
    }
    while changing.present.len() > 1 {
        changing.shrink(changing.draw(2, changing.present.len())).await?;
    }
    Ok(())
}

/// What the clients saw is right; otherwise it is kept for whoever has to understand it.
fn judge(run: &RealRun) {
    let mut file = Vec::new();
    run.write(&mut file).expect("memory takes it");
    let checked = check::judge(&file[..]).expect("the file is right");
    assert_eq!(checked.by_key, None, "members send all numbers, and the witness tells all revisions");
    let wanted = std::env::var_os("DETCD_MEMBERS_HISTORY").map(std::path::PathBuf::from);
    if checked.detail.is_none() && wanted.is_none() {
        return;
    }
    let name = format!("detcd-members-{}.jsonl", std::process::id());
    let path = wanted.unwrap_or_else(|| std::env::temp_dir().join(name));
    std::fs::write(&path, file).expect("the folder can be written");
    if let Some(detail) = checked.detail {
        panic!("the recorded history is wrong: {detail}\ndetcd-sim check {}", path.display());
    }
}

#[test]
fn all_members_are_replaced_under_load_and_nothing_acknowledged_is_lost() {
    let rounds: usize =
        std::env::var("DETCD_MEMBERS").map_or(1, |rounds| rounds.parse().expect("DETCD_MEMBERS is a number"));
    // The usual check wants members to be connected for five seconds before each change.
    let flags = if rounds > 1 { Vec::new() } else { vec!["--strict-reconfig-check=false".to_owned()] };
    let options = ClusterOptions { program: launch::detcd(), members: 1, flags };
    let mut cluster = Cluster::start(&options).expect("it comes up");
    let etcdctl = etcd::etcdctl("etcdctl while members come and go").map(|program| (program, 1));
    let crowd = Crowd { seed: SEED, clients: 8, etcdctl };
    let run = run_through(&mut cluster, &crowd, async |cluster, load| {
        let id = operator::list(&cluster.endpoints()).await[0].id();
        let mut changing = Changing { cluster, load, present: vec![(0, id)], changes: 0, done: Done::default() };
        for _ in 0..rounds {
            change_all(&mut changing).await?;
        }
        Ok(changing.done)
    });
    let run = run.expect("members come back, join and leave");
    eprintln!(
        "{} members, {} kills, {} acknowledged writes in {:.1} s, revision {}",
        run.member_ids.len(),
        run.kills(),
        run.acknowledged_writes(),
        run.elapsed.as_secs_f64(),
        run.revision,
    );
    assert!(run.acknowledged_writes() > 100, "the clients had work");
    judge(&run);
}
