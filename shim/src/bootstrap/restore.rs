//! `--restore-from`: the first initial member restores a backup or an archive, instead of bootstrapping an empty store.

use std::io;

use crate::config::Config;
use crate::config::arguments::Restore;
use crate::config::location::Location;
use crate::os::durable;
use crate::os::fs::fs;
use crate::os::host::Host;
use crate::recovery::restore::restore_with;

/// The directory within the data directory that is restored first. It becomes the member's with one rename, so that an
/// interrupted restore never looks like an empty cluster.
const STAGING_DIR: &str = "restoring";

/// Restores the data directory of a member that would otherwise bootstrap, if its flags ask for that.
pub(crate) async fn before_bootstrap(config: &Config, host: &Host) -> Result<(), String> {
    let Some((source, point)) = config.backups.restore_from.clone() else { return Ok(()) };
    // An invalid URL may have a password or a signature, and must not be logged.
    if Location::of_source(&source)?.is_none() {
        tracing::warn!("only an archive's revision is bumped; restart the clients that have seen later revisions");
    }
    tracing::info!(source = %source.display(), "restoring the data directory");
    let (config, (done, result)) = (config.clone(), tokio::sync::oneshot::channel());
    let args = Restore { file: source, point, ..Restore::default() };
    let started = host.dedicated("restore", async move { drop(done.send(restore_in_place(&args, config))) });
    started.map_err(|error| error.to_string())?;
    let summary = result.await.map_err(|error| error.to_string())?;
    let summary = summary.map_err(|why| why.replace("--revision", "revision in --restore-to"))?;
    summary.lines().skip(1).for_each(|warning| tracing::warn!(warning, "the restore has a warning"));
    tracing::info!(summary = summary.lines().next(), "restored the data directory");
    Ok(())
}

fn restore_in_place(args: &Restore, mut config: Config) -> Result<String, String> {
    let (dir, staging) = (config.data_dir.clone(), config.data_dir.join(STAGING_DIR));
    let failed = |error: io::Error| format!("{}: {error}", dir.display());
    fs().create_dir_all(&dir).map_err(failed)?;
    let _locked = crate::disk::lock(&dir).map_err(|error| error.to_string())?;
    if fs().exists(&staging) {
        fs().remove_dir_all(&staging).map_err(failed)?;
    }
    config.data_dir = staging.clone();
    let summary = restore_with(args, &config)?;
    // An earlier start may have left empty directories. Anything else makes the rename fail.
    for empty in ["member/wal", "member/snap"] {
        drop(fs().remove_dir(&dir.join(empty)));
    }
    fs().rename(&staging.join("member"), &dir.join("member")).map_err(failed)?;
    durable::sync_dir(&dir).and_then(|()| fs().remove_dir(&staging)).map_err(failed)?;
    Ok(summary)
}
