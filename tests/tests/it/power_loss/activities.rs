//! What the members and the subcommands do when the power fails, and what must hold afterwards.

use std::path::Path;

use detcd_tests::calls::wait_for;
use detcd_tests::{etcd, launch};

use super::session::{Acknowledged, Session, run};
use super::strace::LARGE_WRITE_BYTES;

type Step = fn(&mut Session) -> Result<(), String>;

pub struct Activity {
    pub name: &'static str,
    pub members: usize,
    /// Prepares the directory, calls [`Session::record`], and does the work.
    pub perform: Step,
    /// Verifies the state after a kill or power loss against [`Session::acknowledged`], then resumes the workload.
    pub recover: Step,
}

const FORCE: &str = "--force-new-cluster";
const BACKUP: &str = "backup.db";
const BACKUP_KEYS: usize = 3;
const ROTATED_LOG: &str = "logs/detcd-2026-01-01T00-00-00.000.log";
const LOG_TEXT: &[u8] = b"an old line\n";

fn bootstrap(session: &mut Session, keys: usize) -> Result<(), String> {
    session.record();
    session.start()?;
    session.put(keys)
}

fn serve(session: &mut Session) -> Result<(), String> {
    session.start()?;
    session.read()?;
    session.put(1)
}

pub const CHECKPOINTS: Activity = Activity {
    name: "checkpoints",
    members: 1,
    perform: |session| {
        session.set_flag("--snapshot-count=3", true);
        bootstrap(session, 5)?;
        wait_for("a checkpoint", || session.cluster.members()[0].log().contains("saved snapshot to disk"));
        session.cluster.terminate(0).map_err(|error| error.to_string())?;
        serve(session)
    },
    recover: serve,
};

pub const LARGE_WRITE: Activity = Activity {
    name: "large write",
    members: 1,
    perform: |session| {
        session.value_bytes = LARGE_WRITE_BYTES;
        session.start()?;
        bootstrap(session, 1)
    },
    recover: serve,
};

pub const THREE_MEMBERS: Activity =
    Activity { name: "three members", members: 3, perform: |session| bootstrap(session, 2), recover: serve };

pub const WAL_DIR: Activity = Activity {
    name: "WAL directory",
    members: 1,
    perform: |session| {
        session.set_flag(&format!("--wal-dir={}", session.path("volume/wal")), true);
        bootstrap(session, 1)
    },
    recover: serve,
};

/// The operator has moved the WAL of a member to a directory of its own. Only the first start needs the flag.
pub const MOVED_WAL: Activity = Activity {
    name: "moved WAL",
    members: 1,
    perform: |session| {
        fill(session)?;
        std::fs::rename(session.path("m1.etcd/member/wal"), session.path("wal")).expect("it can be moved");
        session.record();
        serve_moved(session)
    },
    recover: serve_moved,
};

fn serve_moved(session: &mut Session) -> Result<(), String> {
    session.set_flag(&format!("--wal-dir={}", session.path("wal")), !session.acknowledged.is_done);
    serve(session)?;
    session.acknowledge_done();
    Ok(())
}

/// A client that has pinned the generated certificate must see the same one after a power loss.
pub const AUTO_TLS: Activity = Activity {
    name: "auto-TLS",
    members: 1,
    perform: |session| {
        session.set_flag("--peer-auto-tls", true);
        session.record();
        session.start()?;
        session.acknowledge_done();
        session.put(1)
    },
    recover: |session| {
        let files = ["cert", "key"].map(|name| session.root().join(format!("m1.etcd/fixtures/peer/{name}.pem")));
        if session.acknowledged.is_done && !files.iter().all(|file| file.exists()) {
            return Err("the certificate or its key is gone".into());
        }
        serve(session)?;
        session.acknowledge_done();
        Ok(())
    },
};

pub const JOIN: Activity = Activity {
    name: "join",
    members: 1,
    perform: |session| {
        session.start()?;
        let joining = session.cluster.prepare_joining(&[0]);
        session.add_member(&session.cluster.members()[joining].peer_url(), &Default::default())?;
        session.members.push(joining);
        bootstrap(session, 1)
    },
    recover: serve,
};

/// The flag stays set, and must not remove the learner that is added after it has taken effect.
pub const FORCE_NEW_CLUSTER: Activity = Activity {
    name: "force",
    members: 3,
    perform: |session| {
        session.start()?;
        session.put(2)?;
        session.set_flag(FORCE, true);
        session.members = vec![0];
        session.record();
        serve_forced(session)
    },
    recover: serve_forced,
};

fn serve_forced(session: &mut Session) -> Result<(), String> {
    serve(session)?;
    match (session.count_members()?, session.acknowledged.is_done) {
        (1, false) => session.add_learner()?,
        (2, _) => {}
        (members, _) => return Err(format!("the cluster has {members} members")),
    }
    session.acknowledge_done();
    Ok(())
}

/// After a start without the flag, it takes effect again, and removes the learner.
pub const FORCE_NEW_CLUSTER_AGAIN: Activity = Activity {
    name: "force again",
    members: 1,
    perform: |session| {
        session.start()?;
        session.kill();
        session.set_flag(FORCE, true);
        session.start()?;
        session.add_learner()?;
        session.set_flag(FORCE, false);
        session.record();
        session.start()?;
        session.acknowledge_done();
        Ok(())
    },
    recover: |session| {
        session.set_flag(FORCE, session.acknowledged.is_done);
        serve(session)?;
        if session.acknowledged.is_done && session.count_members()? != 1 {
            return Err(format!("{FORCE} was ignored"));
        }
        session.acknowledge_done();
        Ok(())
    },
};

/// Leaves a stopped member with some keys.
fn fill(session: &mut Session) -> Result<(), String> {
    session.start()?;
    session.put(BACKUP_KEYS)?;
    session.cluster.terminate(0).map(drop).map_err(|error| error.to_string())
}

fn save(session: &Session) -> Result<(), String> {
    session.run(&["verify", &session.path("m1.etcd"), "--save", &session.path(BACKUP)])
}

/// Leaves a backup and no data directory. Returns the arguments that restore it.
fn lose_all_but_a_backup(session: &mut Session) -> Result<Vec<String>, String> {
    fill(session)?;
    save(session)?;
    std::fs::remove_dir_all(session.path("m1.etcd")).expect("it can be removed");
    Ok([vec!["restore".into(), session.path(BACKUP)], crate::backups::founding(&session.cluster, 0)].concat())
}

pub const SAVE: Activity = Activity {
    name: "save",
    members: 1,
    perform: |session| {
        fill(session)?;
        session.record();
        save(session)?;
        session.acknowledge_done();
        Ok(())
    },
    recover: |session| {
        let elsewhere = tempfile::tempdir().expect("a directory");
        let arguments = ["restore", &session.path(BACKUP), "--data-dir", elsewhere.path().to_str().expect("UTF-8")];
        if session.acknowledged.is_done { run(&launch::detcd(), arguments).map(drop) } else { Ok(()) }
    },
};

/// After an unfinished restore, a member has all of the backup or none of it, or refuses to start.
pub const RESTORE: Activity = Activity {
    name: "restore",
    members: 1,
    perform: |session| {
        let arguments = lose_all_but_a_backup(session)?;
        session.acknowledged.keys = 0;
        session.record();
        session.run(&arguments.iter().map(String::as_str).collect::<Vec<_>>())?;
        session.acknowledge(Acknowledged { keys: BACKUP_KEYS, is_done: true });
        Ok(())
    },
    recover: |session| {
        if session.acknowledged.keys > 0 {
            return serve(session);
        }
        match session.start() {
            Err(refusal) if refusal.contains("exited before") && !refusal.contains("panicked") => return Ok(()),
            started => started?,
        }
        session.read()?;
        match session.acknowledged.keys {
            0 | BACKUP_KEYS => session.put(1),
            keys => Err(format!("it serves {keys} of the backup's {BACKUP_KEYS} keys")),
        }
    },
};

/// The first start on a directory that `etcdutl` has restored.
pub const CONVERSION: Activity = Activity {
    name: "conversion",
    members: 1,
    perform: |session| {
        let arguments = lose_all_but_a_backup(session)?;
        let etcdutl = etcd::program("etcdutl").expect("the test has looked for it");
        run(&etcdutl, ["snapshot"].into_iter().chain(arguments.iter().map(String::as_str)))?;
        bootstrap(session, 1)
    },
    recover: serve,
};

pub const LOG_COMPRESSION: Activity = Activity {
    name: "log compression",
    members: 1,
    perform: |session| {
        session.start()?;
        std::fs::create_dir(session.path("logs")).expect("it can be created");
        std::fs::write(session.path(ROTATED_LOG), LOG_TEXT).expect("it can be written");
        let output = format!("--log-outputs=stderr,{}", session.path("logs/detcd.log"));
        for flag in [&output, "--enable-log-rotation", r#"--log-rotation-config-json={"compress":true}"#] {
            session.set_flag(flag, true);
        }
        session.record();
        session.start()?;
        wait_for("the compression", || !session.root().join(ROTATED_LOG).exists());
        Ok(())
    },
    recover: |session| {
        let plain = session.path(ROTATED_LOG);
        let text = std::fs::read(&plain).or_else(|_| run(Path::new("gzip"), ["-dc", &format!("{plain}.gz")]))?;
        if text == LOG_TEXT { Ok(()) } else { Err("the rotated log is damaged".into()) }
    },
};
