//! `--restore-from`: the first initial member restores a backup or an archive, instead of bootstrapping an empty store.
//! With `--standby-of`, it restores a snapshot of the source.

use std::io;

use detcd_core::types::{ClusterId, Term};

use crate::config::Config;
use crate::config::arguments::Restore;
use crate::config::location::Location;
use crate::os::durable;
use crate::os::fs::fs;
use crate::os::host::Host;
use crate::recovery::restore::{restore_with, write_seed};
use crate::standby::{self, Scratch, Snapshot};

/// The directory within the data directory that is restored first. It becomes the member's with one rename, so that an
/// interrupted restore never looks like an empty cluster.
const STAGING_DIR: &str = "restoring";

/// Restores the data directory of a member that would otherwise bootstrap, if its flags ask for that.
pub(crate) async fn before_bootstrap(config: &Config, host: &Host) -> Result<(), String> {
    let Some((source, point)) = config.backups.restore_from.clone() else { return Ok(()) };
    // An invalid URL may have a password or a signature, and must not be logged.
    Location::of_source(&source)?;
    tracing::info!(source = %source.display(), "restoring the data directory");
    let args = Restore { file: source, point, ..Restore::default() };
    let restore = move |config: &Config| restore_with(&args, config);
    restore_directory(config, host, restore).await.map_err(|why| {
        why.replace("give --revision ", "give --restore-to ").replace("--revision", "revision in --restore-to")
    })
}

/// Seeds the data directory of a member that would otherwise bootstrap, if it is a standby.
pub(crate) async fn seed_standby(config: &Config, host: &Host) -> Result<(), String> {
    let Some(settings) = &config.standby else { return Ok(()) };
    let endpoints = standby::source::endpoints(host, settings)?;
    let seed = async {
        let (client, status) = standby::source::connect(&endpoints, None).await?;
        if config.may_expose_source() && !client.auth_status().await?.enabled {
            return Err(standby::EXPOSES_SOURCE.into());
        }
        tracing::info!(source = %client.url, bytes = status.db_size, "fetching the standby's seed");
        let snapshot = Snapshot::fetch(&endpoints, &client, &Scratch::of(config)).await?;
        let source = ClusterId(status.header.unwrap_or_default().cluster_id);
        let term = Term(status.raft_term);
        let write = move |config: &Config| write_seed(config, &|offset, len| snapshot.read(offset, len), source, term);
        restore_directory(config, host, write).await
    };
    seed.await.map_err(|why| format!("--standby-of: {why}"))
}

/// Runs `restore` on a thread of its own, and logs its summary and warnings.
async fn restore_directory(
    config: &Config,
    host: &Host,
    restore: impl FnOnce(&Config) -> Result<String, String> + Send + 'static,
) -> Result<(), String> {
    let config = config.clone();
    let (done, result) = tokio::sync::oneshot::channel();
    let started = host.dedicated("restore", async move { drop(done.send(restore_in_place(restore, config))) });
    started.map_err(|error| error.to_string())?;
    let summary = result.await.map_err(|error| error.to_string())??;
    summary.lines().skip(1).for_each(|warning| tracing::warn!(warning, "the restore has a warning"));
    tracing::info!(summary = summary.lines().next(), "restored the data directory");
    Ok(())
}

fn restore_in_place(
    restore: impl FnOnce(&Config) -> Result<String, String>,
    mut config: Config,
) -> Result<String, String> {
    let (dir, staging) = (config.data_dir.clone(), config.data_dir.join(STAGING_DIR));
    let failed = |error: io::Error| format!("{}: {error}", dir.display());
    fs().create_dir_all(&dir).map_err(failed)?;
    let _locked = crate::disk::lock(&dir).map_err(|error| error.to_string())?;
    if fs().exists(&staging) {
        fs().remove_dir_all(&staging).map_err(failed)?;
    }
    config.data_dir = staging.clone();
    let summary = restore(&config)?;
    // An earlier start may have left empty directories. Anything else makes the rename fail.
    for empty in ["member/wal", "member/snap"] {
        drop(fs().remove_dir(&dir.join(empty)));
    }
    fs().rename(&staging.join("member"), &dir.join("member")).map_err(failed)?;
    durable::sync_dir(&dir).and_then(|()| fs().remove_dir(&staging)).map_err(failed)?;
    Ok(summary)
}
