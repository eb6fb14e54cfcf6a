//! Requests membership changes as an operator would, retrying when no response arrives. A change whose response was
//! lost is not applied twice.

use std::time::{Duration, Instant};

use etcd_client::{Client, ConnectOptions, Error, Member, MemberAddOptions};

/// How long a change may take, with all attempts.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a member may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// Adds a member that will listen at `peer_url`, and gives its id.
pub async fn add(urls: &[String], peer_url: &str, is_learner: bool) -> u64 {
    ask(urls, "add a member", async |client| {
        let options = if is_learner { MemberAddOptions::new().with_is_learner() } else { MemberAddOptions::new() };
        match client.member_add([peer_url], Some(options)).await {
            Ok(added) => Ok(added.member().expect("it tells whom it has added").id()),
            Err(error) if says(&error, "Peer URLs already exists") => {
                let listed = client.member_list().await?;
                let added = listed.members().iter().find(|member| member.peer_urls() == [peer_url]);
                added.map(Member::id).ok_or(error)
            }
            Err(error) => Err(error),
        }
    })
    .await
}

/// Removes a member.
pub async fn remove(urls: &[String], id: u64) {
    ask(urls, "remove a member", async |client| done(client.member_remove(id).await, "member not found")).await;
}

/// Promotes a learner to a voter.
pub async fn promote(urls: &[String], id: u64) {
    ask(urls, "promote a learner", async |client| {
        done(client.member_promote(id).await, "can only promote a learner member")
    })
    .await;
}

/// Updates a member's peer URL.
pub async fn relocate(urls: &[String], id: u64, peer_url: &str) {
    ask(urls, "update a member", async |client| client.member_update(id, [peer_url.to_owned()]).await).await;
}

/// Lists the members.
pub async fn list(urls: &[String]) -> Vec<Member> {
    ask(urls, "list the members", async |client| Ok(client.member_list().await?.members().to_vec())).await
}

/// The id of the member that listens at `peer_url`.
pub async fn id_at(urls: &[String], peer_url: &str) -> u64 {
    let listed = list(urls).await;
    listed.iter().find(|member| member.peer_urls() == [peer_url]).expect("it is listed").id()
}

/// Treats an error that contains `words` as success, because it shows that an earlier attempt has made the change.
fn done<T>(answer: Result<T, Error>, words: &str) -> Result<(), Error> {
    match answer {
        Err(error) if !says(&error, words) || says(&error, "in sync") => Err(error),
        _ => Ok(()),
    }
}

fn says(error: &Error, words: &str) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message().contains(words))
}

/// Tries one member after the other until an attempt succeeds.
async fn ask<T>(urls: &[String], what: &str, attempt: impl AsyncFn(&mut Client) -> Result<T, Error>) -> T {
    let begin = Instant::now();
    for url in urls.iter().cycle() {
        let options = ConnectOptions::new().with_connect_timeout(ANSWER_WITHIN).with_timeout(ANSWER_WITHIN);
        let answer = match Client::connect([url], Some(options)).await {
            Ok(mut client) => attempt(&mut client).await,
            Err(error) => Err(error),
        };
        match answer {
            Ok(answer) => return answer,
            Err(error) => assert!(begin.elapsed() < TIMEOUT, "cannot {what}: {error}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
    panic!("nobody can be asked to {what}")
}
