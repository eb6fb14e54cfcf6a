//! Decides which former values are written back, and writes them unless their keys change meanwhile.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_core::proto::etcdserverpb::{self as pb, request_op};
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::Revision;

use crate::client::{CallError, Client};
use crate::config::arguments::Undelete;
use crate::logging::progress::Progress;
use crate::os::host::Host;

/// A transaction stays below the default limits of a server.
const BATCH_KEYS: usize = 100;
const BATCH_BYTES: usize = 512 << 10;
/// How much of a value is shown, and how many keys unless it is a dry run.
const PREVIEW_BYTES: usize = 48;
const SHOWN_KEYS: usize = 20;

/// What happens to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Restore,
    Overwrite,
    KeepNewer,
    SkipExpired,
    Refused,
}

struct Item {
    /// The former version, with the lease that it is to get.
    former: KeyValue,
    /// The key's current `mod_revision`, or 0 if it does not exist.
    seen: Revision,
    action: Action,
    has_lost_lease: bool,
}

/// The keys that differ from their former versions.
pub(super) struct WriteBack {
    items: Vec<Item>,
    unchanged: usize,
    /// The first key that the server has refused, with its reason.
    refusal: Option<String>,
}

impl WriteBack {
    pub async fn plan(
        args: &Undelete,
        client: &Client,
        mut former: Vec<KeyValue>,
        current: Vec<KeyValue>,
        damaged: &BTreeSet<Bytes>,
    ) -> Result<WriteBack, CallError> {
        let current: BTreeMap<Bytes, KeyValue> = current.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let (count, mut leases, mut items) = (former.len(), BTreeMap::from([(0, true)]), Vec::new());
        let differs = |now: &KeyValue, kv: &KeyValue| now.value != kv.value || args.overwrites && now.lease != kv.lease;
        former.retain(|kv| damaged.contains(&kv.key) || current.get(&kv.key).is_none_or(|now| differs(now, kv)));
        // Owners come before their dependents, which a controller would otherwise collect as garbage.
        former.sort_by_key(|kv| kv.create_revision);
        for mut former in former {
            if let Entry::Vacant(is_alive) = leases.entry(former.lease) {
                let request = pb::LeaseTimeToLiveRequest { id: former.lease, keys: false };
                let lease: pb::LeaseTimeToLiveResponse = client.call("Lease/LeaseTimeToLive", &request).await?;
                is_alive.insert(lease.ttl >= 0);
            }
            let (seen, has_lost_lease) =
                (current.get(&former.key).map_or(0, |it| it.mod_revision), !leases[&former.lease]);
            let action = match seen {
                1.. if !args.overwrites => Action::KeepNewer,
                _ if has_lost_lease && !args.drops_leases => Action::SkipExpired,
                0 => Action::Restore,
                _ => Action::Overwrite,
            };
            former.lease = if has_lost_lease { 0 } else { former.lease };
            items.push(Item { former, seen, action, has_lost_lease });
        }
        Ok(WriteBack { unchanged: count - items.len(), items, refusal: None })
    }

    /// Writes the keys. One that has changed since it was read is kept, and one that is refused does not stop the rest.
    pub async fn execute(&mut self, host: &Host, client: &Client) -> Result<(), CallError> {
        let mut items: Vec<&mut Item> = self.items.iter_mut().filter(|item| item.action <= Action::Overwrite).collect();
        let mut progress = Progress::new(host, "writing the keys", items.len() as u64);
        let mut rest = &mut items[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = rest.iter().take(BATCH_KEYS).take_while(|item| {
                bytes += 2 * item.former.key.len() + item.former.value.len();
                bytes <= BATCH_BYTES
            });
            let (count, batch) = (fits.count().max(1), std::mem::take(&mut rest));
            let batch = {
                let (batch, later) = batch.split_at_mut(count);
                rest = later;
                batch
            };
            let or_refused = |error| if is_refusal(&error) { Ok(None) } else { Err(error) };
            if count == 1 || write(client, batch).await.or_else(or_refused)? != Some(true) {
                for one in batch.chunks_mut(1) {
                    one[0].action = match write(client, one).await {
                        Ok(Some(true)) => one[0].action,
                        Ok(Some(false)) => Action::KeepNewer,
                        Ok(None) => Action::SkipExpired,
                        Err(error) if is_refusal(&error) => {
                            self.refusal.get_or_insert(format!("{}: {error}", one[0].former.key.escape_ascii()));
                            Action::Refused
                        }
                        Err(error) => return Err(error),
                    };
                }
            }
            progress.advance(count as u64);
        }
        Ok(())
    }

    /// Fails if the server has refused a key.
    pub fn refusals(&self) -> Result<(), String> {
        let count = self.items.iter().filter(|item| item.action == Action::Refused).count();
        self.refusal.as_ref().map_or(Ok(()), |first| Err(format!("{count} key(s) were refused, such as {first}")))
    }

    /// Lists the keys with their former values, and sums them up.
    pub fn report(&self, is_dry_run: bool) -> String {
        let (mut text, shown) = (String::new(), if is_dry_run { usize::MAX } else { SHOWN_KEYS });
        for Item { former: KeyValue { key, value, .. }, action, .. } in self.items.iter().take(shown) {
            let action = ["restore", "overwrite", "newer", "no lease", "refused"][*action as usize];
            let (preview, rest) = value.split_at(value.len().min(PREVIEW_BYTES));
            let more = if rest.is_empty() { String::new() } else { format!("... ({} bytes)", value.len()) };
            text += &format!("{action:<10} {}  {}{more}\n", key.escape_ascii(), preview.escape_ascii());
        }
        if self.items.len() > shown {
            text += &format!("... and {} more\n", self.items.len() - shown);
        }
        let count = |is_counted: &dyn Fn(&Item) -> bool| self.items.iter().filter(|item| is_counted(item)).count();
        let written = count(&|item| item.action <= Action::Overwrite);
        text += &format!("{} {written} key(s)\n", if is_dry_run { "would write" } else { "wrote" });
        for (count, what) in [
            (self.unchanged, "still have that value"),
            (count(&|item| item.action == Action::KeepNewer), "have a newer value, which stays; see --overwrite"),
            (
                count(&|item| item.action == Action::SkipExpired),
                "are not restored: their leases are gone; see --without-lease",
            ),
            (
                count(&|item| item.action <= Action::Overwrite && item.has_lost_lease),
                "lose their lease, and will not expire",
            ),
        ] {
            if count > 0 {
                text += &format!("{count} key(s) {what}\n");
            }
        }
        text
    }
}

/// Returns whether an error is due to the keys of a transaction, so that others may succeed.
fn is_refusal(error: &CallError) -> bool {
    [Status::TooManyOps, Status::RequestTooLarge, Status::PermissionDenied].into_iter().any(|status| error.is(status))
}

/// Writes all items or none. Returns whether no key had changed, or `None` if a lease has ended.
async fn write(client: &Client, items: &[&mut Item]) -> Result<Option<bool>, CallError> {
    let compare = |item: &&mut Item| pb::Compare {
        key: item.former.key.clone(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(item.seen)),
        ..Default::default()
    };
    let put = |item: &&mut Item| {
        let KeyValue { key, value, lease, .. } = item.former.clone();
        let put = pb::PutRequest { key, value, lease, ..Default::default() };
        pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    let (compare, success) = (items.iter().map(compare).collect(), items.iter().map(put).collect());
    match client.call::<pb::TxnResponse>("KV/Txn", &pb::TxnRequest { compare, success, failure: Vec::new() }).await {
        Err(error) if error.is(Status::LeaseNotFound) => Ok(None),
        response => response.map(|response| Some(response.succeeded)),
    }
}
