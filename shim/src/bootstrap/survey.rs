//! Asks the peers of a starting member over and over, each at its own pace, so that absent ones delay nothing.

use std::io;
use std::time::Duration;

use detcd_core::start::Answer;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::initial_cluster::same_urls;
use super::start::Start;
use crate::config::urls::Url;
use crate::peers::{MemberList, ask_for_members, peer_urls};

/// The pause between two requests to one URL.
const PAUSE: Duration = Duration::from_millis(200);

type Reply = io::Result<(Answer, Option<MemberList>)>;

/// The latest answers. The public vectors have one entry for each URL.
pub(super) struct Survey<'a> {
    pub urls: Vec<Url>,
    pub answers: Vec<Answer>,
    /// The member list behind each answer, or why there is none.
    pub lists: Vec<Result<MemberList, String>>,
    start: &'a Start,
    requests: FuturesUnordered<BoxFuture<'a, (usize, Reply)>>,
}

impl<'a> Survey<'a> {
    /// Nothing is sent before [`Survey::next`].
    pub fn new(start: &'a Start) -> Survey<'a> {
        let requests = FuturesUnordered::new();
        let mut survey = Survey { urls: Vec::new(), answers: Vec::new(), lists: Vec::new(), start, requests };
        survey.add(start.config.other_peer_urls().into_iter().cloned());
        survey
    }

    pub fn add(&mut self, urls: impl Iterator<Item = Url>) {
        for url in urls {
            if !self.urls.contains(&url) {
                self.urls.push(url);
                self.answers.push(Answer::Pending);
                self.lists.push(Err("no answer yet".into()));
                self.ask(self.urls.len() - 1, Duration::ZERO);
            }
        }
    }

    /// Waits for the next answer or failure.
    pub async fn next(&mut self) {
        let Some((peer, reply)) = self.requests.next().await else { return std::future::pending().await };
        (self.answers[peer], self.lists[peer]) = match reply {
            Ok((answer, Some(list))) => (answer, Ok(list)),
            Ok((answer @ Answer::Empty { founds, .. }, None)) => {
                let config = &self.start.config;
                let differs = !config.joins && founds.is_some_and(|it| it != config.members().0);
                let text = if differs { "is empty, but has other flags (cluster ID mismatch)" } else { "is empty" };
                (answer, Err(text.into()))
            }
            Ok((Answer::Lost, None)) => (Answer::Lost, Err("has belonged to a cluster, and has no data".into())),
            Ok((answer, None)) => (answer, Err("is loading its data".into())),
            Err(error) => (self.answers[peer].after_silence(), Err(error.to_string())),
        };
        self.ask(peer, PAUSE);
    }

    /// Returns what each peer has answered, for the operator.
    pub fn describe(&self) -> String {
        let describe = |(peer, url): (usize, &Url)| match (&self.answers[peer], &self.lists[peer]) {
            (Answer::Gone, Err(why)) => format!("{url}: had data, and is silent now: {why}"),
            (_, Err(why)) => format!("{url}: {why}"),
            (_, Ok(list)) => format!("{url}: is in cluster {}", list.report().cluster),
        };
        self.urls.iter().enumerate().map(describe).collect::<Vec<_>>().join("; ")
    }

    fn ask(&mut self, peer: usize, pause: Duration) {
        let start = self.start;
        let url = self.urls[peer].clone();
        self.requests.push(Box::pin(async move {
            start.dialer.host.sleep(pause).await;
            (peer, ask(start, &url).await)
        }));
    }
}

async fn ask(Start { config, dialer, starting, .. }: &Start, url: &Url) -> Reply {
    let (mut answer, list) = ask_for_members(dialer, url).await.or_else(|error| {
        let list = starting.received_from(url, dialer.host.now()).ok_or(error)?;
        io::Result::Ok((Answer::Report(list.report()), Some(list)))
    })?;
    let own = config.advertised_peer_urls();
    if let (Answer::Report(report), Some(MemberList { list, .. })) = (&mut answer, &list)
        && list.members.iter().all(|member| peer_urls(member) != own)
    {
        for (listed, member) in report.members.iter_mut().zip(&list.members) {
            listed.resolves_to_own = same_urls(&dialer.host, &peer_urls(member), own).await.unwrap_or(false);
        }
    }
    Ok((answer, list))
}
