//! The drill of the console's calls.

// `pages` requires: 3 Browser access
// `pages` forbids: 3 Browser access

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use http::StatusCode;
use http_body_util::Full;
use serde_json::{Value, json};
use tonic::body::Body;

use super::{Drill, DrillResult, or_retry, skip_unless};
use crate::clients::raw::{GRANT, PUT, Protocol, Session};
use crate::clients::text_of;
use crate::clients::users::GUEST;
use crate::host::world::{SECOND, within};

const OWN_HEADER: (&str, &str) = ("detcd-console", "1");

/// Posts to the console with these header fields, and returns the status and the text of the response.
async fn post(
    session: &Session<'_>,
    call: &str,
    query: &Value,
    fields: &[(&'static str, &str)],
) -> DrillResult<(StatusCode, String)> {
    let mut session = session.authorized().await?;
    session.fields.extend(fields.iter().map(|(name, value)| (*name, value.to_string())));
    let request = session.post(&format!("console/api/{call}"), Body::new(Full::new(Bytes::from(query.to_string()))));
    let response = or_retry(within(20 * SECOND, session.send(request).await?).await, call)??;
    Ok((response.status(), or_retry(text_of(response).await, call)?))
}

async fn query(session: &Session<'_>, call: &str, query: Value) -> DrillResult<Value> {
    let (status, text) = post(session, call, &query, &[OWN_HEADER]).await?;
    retry_unless!(status.is_success(), "the console answers `{call}` with {status}: {text}");
    or_retry(serde_json::from_str(&text).ok(), call)
}

/// Returns a field of each element of a list.
fn column(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().into_iter().flatten().map(|row| row[field].clone()).collect()
}

/// The console shows the store and the cluster as they are, and to each caller only what it may read.
pub(super) async fn pages(drill: &Drill) -> DrillResult {
    skip_unless(drill.world.settings.has_console(drill.machine))?;
    let protocol = if drill.flip(0) { Protocol::JsonOverHttp1 } else { Protocol::JsonOverHttp2 };
    let root = drill.clients.session(drill.machine, protocol).await?;
    let lease = root.unary::<pb::LeaseGrantResponse>(GRANT, &pb::LeaseGrantRequest { id: 0, ttl: 100 }).await?.id;
    let lock = pb::PutRequest { key: drill.key(format!("lock/{lease:x}")), lease, ..Default::default() };
    root.unary::<pb::PutResponse>(PUT, &lock).await?;
    drill.put(&root, "secret".into(), "").await?;
    let revision = drill.put(&root, drill.key("a"), "value").await?;
    let encoded = |name: &str| json!(BASE64_STANDARD.encode(drill.key(name)));

    let tree = query(&root, "tree", json!({"key": encoded("")})).await?;
    ensure!(
        column(&tree["entries"], "key") == [encoded("a"), encoded("lock/")] && tree["count"] == 2,
        "the tree is {tree}"
    );
    let versions = query(&root, "versions", json!({"key": encoded("a")})).await?;
    ensure!(column(&versions["versions"], "revision") == [revision], "revision {revision} is listed as {versions}");
    let leases = query(&root, "leases", json!({"lease": format!("{lease:x}")})).await?;
    let first = &leases["leases"][0];
    let has_key = first["keys"] == json!([BASE64_STANDARD.encode(&lock.key)]);
    ensure!(first["granted_s"] == 100 && has_key, "lease {lease:x} is listed as {first}");
    let locks = query(&root, "locks", json!({})).await?;
    ensure!(column(&locks["locks"], "prefix").contains(&encoded("lock/")), "a lock is missing from {locks}");
    let cluster = query(&root, "cluster", json!({})).await?;
    let roles = column(&cluster["members"], "role");
    // A member behind the firewall cannot probe its peers.
    let has_leader = roles.contains(&json!("leader")) || drill.world.settings.has_firewall;
    retry_unless!(roles.len() == drill.view().members().count() && has_leader, "the cluster is shown as {cluster}");
    for call in ["session", "load", "charts"] {
        query(&root, call, json!({})).await?;
    }
    for fields in [&[][..], &[OWN_HEADER, ("origin", "http://console.sim")]] {
        let (status, _) = post(&root, "v3/kv/range", &json!({"key": encoded("a")}), fields).await?;
        ensure!(!status.is_success(), "the console serves a request with the header fields {fields:?}");
    }
    let mut page = root.post("console/", Body::empty());
    *page.method_mut() = http::Method::GET;
    let page = or_retry(within(20 * SECOND, root.send(page).await?).await, "loading the page")??;
    let has_policy = page.headers().contains_key("content-security-policy");
    ensure!(page.status().is_success() && has_policy, "the page comes with {:?}", page.headers());
    if drill.view().auth().is_enabled() { as_guest(drill, &root).await } else { Ok(()) }
}

async fn as_guest(drill: &Drill, root: &Session<'_>) -> DrillResult {
    let guest = async || DrillResult::Ok(root.with(vec![("authorization", root.log_in(GUEST, GUEST).await?)]));
    let tree = query(&guest().await?, "tree", json!({})).await?;
    let leases = query(&guest().await?, "leases", json!({})).await?;
    let of_leases = column(&leases["leases"], "keys").into_iter().map(|keys| keys[0].clone());
    let keys: Vec<Value> = column(&tree["entries"], "key").into_iter().chain(of_leases).collect();
    let is_readable = |key: &Value| {
        BASE64_STANDARD.decode(key.as_str().unwrap_or_default()).is_ok_and(|key| key.starts_with(GUEST.as_bytes()))
    };
    ensure!(keys.len() >= 2 && keys.iter().all(is_readable), "the guest is shown {tree} and {leases}");
    let secret = json!({"key": BASE64_STANDARD.encode("secret")});
    for (call, is_guest) in [("versions", true), ("load", true), ("charts", true), ("tree", false), ("cluster", false)]
    {
        let caller = if is_guest { guest().await? } else { root.with(Vec::new()) };
        let (status, text) = post(&caller, call, &secret, &[OWN_HEADER]).await?;
        ensure!(
            !status.is_success(),
            "the console answers `{call}` at {} without the permission: {text}",
            drill.machine
        );
    }
    Ok(())
}
