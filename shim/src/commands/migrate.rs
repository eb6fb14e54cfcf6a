//! `detcd migrate`: stops the writes of a running etcd at one log index, and saves a backup with all earlier ones.
//!
//! The [fence](super::fence) is the only state, so a killed run can be repeated or undone from anywhere. Everything
//! that the fence does not stop is compared again after the fetch.

use std::path::Path;
use std::time::Duration;

use detcd_core::api::{ReadRequest, Response, Status, read};
use detcd_core::backup::{RESTORE_BUMP, Restored, Revisions, Source, hash_kv_in_etcd, restore_with_warnings};
use detcd_core::proto::etcdserverpb::{self as pb, AlarmType};
use detcd_core::standby::takeover::Fence;
use detcd_core::standby::takeover::MIGRATION_FENCE_ID;
use detcd_core::types::{ClusterId, NodeId, Revision, Term};
use detcd_core::{Member, NodeConfig, StoreView};
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use prost::Message as _;

use super::fence::{Standing, connect_voters, fenced_standing, rejects_writes, standing};
use crate::client::{CallError, Client, Endpoints};
pub use crate::config::arguments::Migrate;
use crate::disk::value_files::for_tool;
use crate::disk::{ReadOnlyDir, etcd_files};
use crate::logging::progress::Progress;
use crate::os::blocking::Blocking;
use crate::os::durable;
use crate::os::fs::{File, OpenMode, fs};
use crate::os::host::Host;
use crate::os::terminal::say;
use crate::os::urls::Url;
use crate::recovery::examined::Examined;
use crate::recovery::newest::{Selection, names};
use crate::recovery::point_in_time::save;
use crate::recovery::restore::check_checksum;
use crate::standby::source::other_endpoints;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Migrates, or undoes a migration. Returns the next steps, or a one-line error.
pub fn migrate(args: &Migrate) -> Result<String, String> {
    Blocking::command(async |host| run(host, args).await)
}

/// Like [`migrate`], on any host.
pub async fn run(host: &Host, args: &Migrate) -> Result<String, String> {
    run_boxed(host, args).await
}

/// Keeps the code of the future in this crate, as `Member::start_boxed` does.
fn run_boxed<'a>(host: &'a Host, args: &'a Migrate) -> BoxFuture<'a, Result<String, String>> {
    Box::pin(perform(host, args))
}

async fn perform(host: &Host, args: &Migrate) -> Result<String, String> {
    match (&args.save, args.undoes) {
        (Some(file), false) if args.new_dirs.is_empty() => begin(&args.client.resolve(host)?, file).await,
        (None, true) => undo(&args.client.resolve(host)?, args).await,
        _ => Err("usage: detcd migrate --save FILE, or detcd migrate --undo [DIR...]".into()),
    }
}

async fn corrupt_alarms(client: &Client) -> Result<Vec<pb::AlarmMember>, CallError> {
    let mut alarms = client.alarms().await?;
    alarms.retain(|alarm| alarm.alarm() == AlarmType::Corrupt);
    Ok(alarms)
}

async fn begin(endpoints: &Endpoints, file: &Path) -> Result<String, String> {
    let (voters, unreached) = connect_voters(endpoints, &endpoints.connect_any().await?, None).await?;
    let alarms = corrupt_alarms(&voters[0]).await?;
    if alarms.iter().any(|alarm| Fence::of(alarm).is_some()) {
        return Err("a takeover has fenced this cluster; finish it, or run `detcd takeover --undo`".into());
    } else if let Some(real) = alarms.iter().find(|alarm| alarm.member_id != MIGRATION_FENCE_ID) {
        return Err(format!("member {:x} has a CORRUPT alarm; repair the cluster first", real.member_id));
    }
    let is_repeated = !alarms.is_empty();
    let is_backup = |file: File| file.metadata().is_ok_and(|it| check_checksum(&file, it.len).is_ok());
    if !is_repeated && fs().exists(file) {
        return Err(format!("--save: {} exists, and may lack newer writes; delete it", file.display()));
    } else if fs().exists(file) && !fs().open(file, OpenMode::Read).is_ok_and(is_backup) {
        return Err(format!("--save: {} exists, and is not a backup", file.display()));
    }
    let part = file.with_added_extension("part");
    let opened = fs().open(&part, OpenMode::Truncate).map_err(cannot_write(&part))?;
    // A request for the fence that has failed may still arrive.
    let mut is_raised = false;
    let result = async {
        if is_repeated && !rejects_writes(&voters[0]).await? {
            voters[0].clear_fence(MIGRATION_FENCE_ID).await?;
        }
        voters[0].raise_fence(MIGRATION_FENCE_ID).await?;
        is_raised = true;
        fetch_and_save(endpoints, &voters, &opened, file).await
    };
    let result = result.await;
    drop(fs().remove_file(&part));
    let (standing, mut warnings) = match result {
        Ok(done) => done,
        Err(why) if !is_repeated && voters[0].clear_fence(MIGRATION_FENCE_ID).await.is_ok() && is_raised => {
            return Err(format!("{why}; the cluster accepts writes again"));
        }
        Err(why) if why.ends_with(Status::PermissionDenied.message()) => {
            return Err(format!("{why}; the user needs the root role"));
        }
        Err(why) => return Err(format!("{why}; writes may be stopped: repeat this command, or run it with --undo")),
    };
    if !unreached.is_empty() {
        warnings.push(format!("{} did not answer; make sure that they are stopped, too", names(&unreached)));
    }
    let mut steps = next_steps(&standing, file);
    if voters[0].status().await.is_ok_and(|status| status.detcd.is_some()) {
        steps += "\nThe old cluster is detcd. To return to etcd, use `etcdutl snapshot restore` in step 2, with the \
                  same flags but the names, directories and peer URLs of etcd's members, and start etcd in step 3.\n";
    }
    Ok(warnings.iter().fold(steps, |text, warning| format!("{text}warning: {warning}\n")))
}

fn cannot_write(file: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("--save: cannot write {}: {error}", file.display())
}

async fn fetch_and_save(
    endpoints: &Endpoints,
    voters: &[Client],
    part: &File,
    file: &Path,
) -> Result<(Standing, Vec<String>), String> {
    let before = fenced_standing(voters).await?;
    say(format!("stopped the writes at revision {}; `detcd migrate --undo` resumes them", before.revision));
    let length = download(endpoints, &voters[0], part).await?;
    say(format!("fetched {length} bytes from {}", voters[0].url));
    check_checksum(part, length).map_err(|error| format!("the snapshot is damaged: {error}"))?;
    let members = before.members.iter().filter(|member| !member.is_learner).map(Member::from).collect();
    let config = for_tool(NodeConfig::with_etcd_defaults(ClusterId(before.cluster_id), NodeId(0), members, 0), None);
    // A restore leaves out the alarms.
    let Restored { state, warnings } = restore_with_warnings(&etcd_files::reader(part), &config, Revisions::default())
        .map_err(|error| error.to_string())?;
    let view = state.view();
    compare_hashes(voters, part, &view, before.revision, warnings.is_empty()).await?;
    let new = file.with_added_extension("tmp");
    drop(fs().remove_file(&new));
    // The snapshot of etcd 3.4 has no term.
    let term = voters[0].members().await?.header.unwrap_or_default().raft_term;
    save(&new, &view, Term(term)).map_err(cannot_write(&new))?;
    let finish = async {
        if fenced_standing(voters).await? != before {
            return Err("keys, users or members changed during the fetch".to_string());
        }
        fs().rename(&new, file).and_then(|()| durable::sync_ancestors(file)).map_err(cannot_write(file))
    };
    finish.await.inspect_err(|_| drop(fs().remove_file(&new)))?;
    Ok((before, warnings.iter().map(ToString::to_string).collect()))
}

/// Writes a member's snapshot to `part`, and returns its size.
async fn download(endpoints: &Endpoints, client: &Client, part: &File) -> Result<u64, String> {
    let request = futures_util::stream::iter([pb::SnapshotRequest {}.encode_to_vec()]).boxed();
    let mut responses = client.stream::<pb::SnapshotResponse>("Maintenance/Snapshot", request).await?;
    let (mut length, mut progress) = (0, None);
    while let Some(pb::SnapshotResponse { blob, remaining_bytes, .. }) = responses.next().await? {
        part.write_all_at(&blob, length).map_err(|error| format!("--save: cannot write the snapshot: {error}"))?;
        length += blob.len() as u64;
        let new = || Progress::new(&endpoints.host, "fetching the snapshot", length + remaining_bytes);
        progress.get_or_insert_with(new).advance(blob.len() as u64);
    }
    Ok(length)
}

/// Compares the members' `HashKV` with each other, and with that of `view` unless the restore has had to change it.
async fn compare_hashes(
    voters: &[Client],
    snapshot: &File,
    view: &StoreView,
    revision: Revision,
    is_exact: bool,
) -> Result<(), String> {
    if view.revision() != revision {
        return Err(format!("the snapshot has revision {} instead of {revision}", view.revision()));
    }
    let request = pb::HashKvRequest { revision: 0 };
    let own = read::execute(view, &ReadRequest::HashKv(request), pb::ResponseHeader::default());
    let mut expected = match own {
        Ok(Response::HashKv(own)) if is_exact => Some(own.hash),
        _ => None,
    };
    let mut backup = if is_exact { "and so has the backup" } else { "but the backup differs as the warnings say" };
    for (number, voter) in voters.iter().enumerate() {
        let hash = voter.hash_kv(0).await?.hash;
        // etcd's hash may cover more than the keys. Finding that takes another pass over the snapshot.
        if number == 0 && expected.is_some_and(|own| own != hash) {
            expected = Some(hash_kv_in_etcd(&etcd_files::reader(snapshot), view).map_err(|error| error.to_string())?);
            backup = "and so has the backup, if hashed as by etcd; detcd will report another hash";
        }
        if hash != *expected.get_or_insert(hash) {
            return Err(format!(
                "{} has other data than the snapshot of {}: its hash is {hash}",
                voter.url, voters[0].url
            ));
        }
    }
    say(format!("{} member(s) have the hash {}, {backup}", voters.len(), expected.unwrap_or_default()));
    Ok(())
}

fn next_steps(standing: &Standing, file: &Path) -> String {
    let quoted = |word: &str| shlex::try_quote(word).map_or_else(|_| word.to_owned(), String::from);
    let voters = || standing.members.iter().filter(|member| !member.is_learner && !member.name.is_empty());
    let pairs = voters().flat_map(|it| it.peer_ur_ls.iter().map(move |url| format!("{}={url}", it.name)));
    let (cluster, file) = (quoted(&pairs.collect::<Vec<_>>().join(",")), quoted(&file.display().to_string()));
    let restore = |member: &pb::Member| {
        let [name, dir, urls] =
            [&member.name, &format!("{}.detcd", member.name), &member.peer_ur_ls.join(",")].map(|it| quoted(it));
        format!(
            "   detcd restore {file} --name {name} --data-dir {dir} --initial-cluster {cluster} \
             --initial-advertise-peer-urls {urls} --initial-cluster-token migrated-{} --bump-revision 0\n",
            standing.revision
        )
    };
    format!(
        "saved revision {} to {file}; the old cluster now rejects writes\n\n\
         1. Stop all old members ({}). They still serve reads, which would become stale.\n\
         2. Copy the backup to each member's machine, and restore it into a new data directory:\n{}\
         3. Start detcd on that directory, with the member's former flags. If they have --wal-dir, give the restore \
         and the member a new, empty one.\n\n\
         To go back before the new cluster's first write, stop it, start the old members, and run\n\
         `detcd migrate --undo DIR...` with all new data directories. Leases that have expired are then revoked.\n",
        standing.revision,
        names(&standing.members),
        voters().map(restore).collect::<String>()
    )
}

async fn undo(endpoints: &Endpoints, args: &Migrate) -> Result<String, String> {
    let client = endpoints.connect_any().await?;
    if corrupt_alarms(&client).await?.iter().all(|alarm| alarm.member_id != MIGRATION_FENCE_ID) {
        let status: pb::StatusResponse = client.call("Maintenance/Status", &pb::StatusRequest {}).await?;
        return match status.detcd {
            Some(_) => Err(format!("{} is detcd, and not fenced; stop it, and start the old members", client.url)),
            None => Ok(format!("nothing to undo: no migration has stopped the writes of {}\n", client.url)),
        };
    }
    let old = standing(&client).await?;
    check_stopped(endpoints, &old).await?;
    let last = match args.new_dirs.is_empty() {
        true => "a new cluster was not checked for writes, and must stay stopped",
        false => {
            check_unchanged(args, &old).map_err(|why| format!("{why}; to undo all the same, give no directories"))?;
            "delete the backup and the new data directories"
        }
    };
    client.clear_fence(MIGRATION_FENCE_ID).await?;
    Ok(format!("the old cluster accepts writes again, from revision {}; {last}\n", old.revision))
}

/// Fails while a member of another cluster answers at the URL of an old one. The old members that run are a quorum, but
/// need not be all.
async fn check_stopped(endpoints: &Endpoints, old: &Standing) -> Result<(), String> {
    let others = other_endpoints(endpoints, old.members.iter().flat_map(|member| &member.client_ur_ls));
    let ask = async |url: &Url| {
        // Without a user, because a login needs a quorum.
        let client = endpoints.anonymous().connect(url).await.ok()?;
        let found = match client.history().await {
            Some(history) => history.cluster_id.0,
            None => client.status().await.ok()?.header?.cluster_id,
        };
        (found != old.cluster_id).then(|| format!("{url} belongs to the new cluster {found:x}; stop its members first"))
    };
    let urls = endpoints.urls.iter().chain(&others.urls);
    let answers = join_all(urls.map(|(_, url)| endpoints.host.within(PROBE_TIMEOUT, ask(url)))).await;
    answers.into_iter().flatten().flatten().next().map_or(Ok(()), Err)
}

/// Checks that the new members' directories have every acknowledged entry, and that none has changed keys or users.
fn check_unchanged(args: &Migrate, old: &Standing) -> Result<(), String> {
    let (mut selection, keyring) = (Selection::new(), args.keys.keyring()?);
    for path in &args.new_dirs {
        let (dir, name) = (ReadOnlyDir::open(path)?, path.display());
        let examined = Examined::read(&dir, &keyring, None).map_err(|why| format!("{name}: {why}"))?;
        let newest = examined.found.newest.as_ref().filter(|_| dir.etcds_store.is_none());
        let view = &newest.ok_or_else(|| format!("{name} is not the data directory of a new member"))?.view;
        // A restore raises an auth revision of 1 to 2 if there are users.
        let differs = |(is_enabled, old): (bool, u64)| {
            view.auth().is_enabled() != is_enabled || view.auth().revision() > old.max(2)
        };
        // `--restore-from` bumps the revision.
        let is_written = view.revision() > old.revision && view.revision() != old.revision + RESTORE_BUMP;
        if is_written || old.auth.is_some_and(differs) {
            return Err(format!(
                "the new cluster has changed keys or users: {name} has revision {}, and the old cluster {}. To keep \
                 these writes, migrate back with `detcd verify --save`",
                view.revision(),
                old.revision
            ));
        } else if let Some(why) = examined.loss() {
            return Err(format!("{name} may lack acknowledged writes: {why}"));
        }
        selection.add(path, Source::of_member(&examined.found), true, ())?;
    }
    selection.finish().1.map_or(Ok(()), Err)
}
