//! Asks the peers of a starting member over and over, each at its own pace, so that absent ones delay nothing.

use std::io;
use std::ops::Range;
use std::time::Duration;

use detcd_core::StoreView;
use detcd_core::scaling::Size;
use detcd_core::start::{Answer, Record};
use detcd_core::types::{ClusterId, NodeId};
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::initial_cluster::same_urls;
use super::record;
use super::start::Start;
use crate::config::Config;
use crate::os::urls::Url;
use crate::peers::{MemberList, Starting, ask_for_members, log_cluster_mismatch, peer_urls};

/// The pause between two requests to one URL.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause between two reads of the StatefulSet.
const API_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two reads of the record.
const RECORD_PAUSE: Duration = Duration::from_secs(2);
/// How long a member that has halted waits for an answer from its own listed URL, which delays its exit.
const LISTED_URL_TIMEOUT: Duration = Duration::from_secs(2);

type Reply = io::Result<(Answer, Option<MemberList>)>;

/// The latest answers. The public vectors have one entry for each URL.
pub(super) struct Survey<'a> {
    pub urls: Vec<Url>,
    pub answers: Vec<Answer>,
    /// The member list behind each answer, or why there is none.
    pub lists: Vec<Result<MemberList, String>>,
    /// The ordinals that `--statefulset` wants, by the latest attempt to read it.
    pub wanted: Range<u32>,
    reading: Option<BoxFuture<'a, Size>>,
    /// The latest result of [`record::read`].
    pub record: (Record, Option<String>),
    reading_record: Option<BoxFuture<'a, (Record, Option<String>)>>,
    start: &'a Start,
    requests: FuturesUnordered<BoxFuture<'a, (usize, Reply)>>,
}

impl<'a> Survey<'a> {
    /// Nothing is sent before [`Survey::next`].
    pub fn new(start: &'a Start) -> Survey<'a> {
        let requests = FuturesUnordered::new();
        let mut survey = Survey {
            urls: Vec::new(),
            answers: Vec::new(),
            lists: Vec::new(),
            wanted: 0..0,
            reading: None,
            record: (if record::is_named(start) { Record::Unread } else { Record::Blank }, None),
            reading_record: None,
            start,
            requests,
        };
        survey.add(start.config.other_peer_urls().into_iter().cloned());
        survey
    }

    /// Reads the StatefulSet if there is one, and keeps doing so. All its pods are asked from now on.
    pub async fn follow_stateful_set(&mut self) {
        if let Some(set) = &self.start.stateful_set {
            self.resize(&set.size().await);
        }
    }

    fn resize(&mut self, size: &Size) {
        let Start { stateful_set: Some(set), dialer, .. } = self.start else { return };
        self.wanted = size.ordinals();
        self.add(size.ordinals_to_ask().filter(|it| *it != set.config.ordinal).filter_map(|it| set.config.url_of(it)));
        self.reading = Some(Box::pin(async {
            dialer.host.sleep(API_PAUSE).await;
            set.size().await
        }));
    }

    /// Reads the record of `cluster`, unless that is under way. A repeated read begins with a pause.
    pub fn read_record(&mut self, cluster: ClusterId) {
        let start = self.start;
        let pause = if self.record.1.is_some() { RECORD_PAUSE } else { Duration::ZERO };
        self.reading_record.get_or_insert_with(|| {
            Box::pin(async move {
                start.dialer.host.sleep(pause).await;
                record::read(start, cluster).await
            })
        });
    }

    pub fn add(&mut self, urls: impl Iterator<Item = Url>) {
        let config = &self.start.config;
        for url in urls.map(|url| relocated(config, url)) {
            if !self.urls.contains(&url) {
                self.urls.push(url);
                self.answers.push(Answer::Pending);
                self.lists.push(Err("no answer yet".into()));
                self.ask(self.urls.len() - 1, Duration::ZERO);
            }
        }
    }

    /// Returns whether the first request to `url` is still open.
    pub fn is_pending(&self, url: &Url) -> bool {
        self.urls.iter().zip(&self.answers).any(|asked| asked == (url, &Answer::Pending))
    }

    /// Asks all peers at once, and returns their answers. The survey's own may be of very different ages.
    pub fn round(&self) -> impl Future<Output = Vec<Answer>> + use<'a> {
        let start = self.start;
        let answer = move |url: Url| async move { ask(start, &url).await.map_or(Answer::Silent, |(answer, _)| answer) };
        join_all(self.urls.iter().cloned().map(answer).collect::<Vec<_>>())
    }

    /// Waits for the next answer or failure.
    pub async fn next(&mut self) {
        let (peer, reply) = tokio::select! {
            biased;
            Some(size) = OptionFuture::from(self.reading.as_mut()) => return self.resize(&size),
            Some(record) = OptionFuture::from(self.reading_record.as_mut()) => {
                self.record = record;
                self.reading_record = None;
                return;
            }
            Some(answered) = self.requests.next() => answered,
            else => return std::future::pending().await,
        };
        (self.answers[peer], self.lists[peer]) = match reply {
            Ok((answer, Some(list))) => (answer, Ok(list)),
            Ok((answer @ Answer::Empty { member, founds }, None)) => {
                let differs = founds.is_some_and(|theirs| self.check_cluster(peer, member, theirs, &answer));
                let text = if differs { "is empty, but has other flags (cluster ID mismatch)" } else { "is empty" };
                (answer, Err(text.into()))
            }
            Ok((answer @ (Answer::Lost | Answer::Emptied), None)) => {
                (answer, Err("has belonged to a cluster, and has no data".into()))
            }
            Ok((answer, None)) => (answer, Err("is loading its data".into())),
            Err(error) => (self.answers[peer].after_silence(), Err(error.to_string())),
        };
        self.ask(peer, PAUSE);
    }

    /// Returns whether the empty `member` would found another cluster than this founder, and logs that if its `answer`
    /// is new.
    fn check_cluster(&self, peer: usize, member: NodeId, theirs: ClusterId, answer: &Answer) -> bool {
        let config = self.start.config.with_wanted_founders(&self.wanted);
        let (own, _) = config.members();
        let differs = !config.joins && theirs != own;
        if differs && *answer != self.answers[peer] {
            log_cluster_mismatch(own, member, theirs, &self.urls[peer]);
        }
        differs
    }

    /// Logs each peer that has the data of a cluster other than `own`.
    pub fn log_other_clusters(&self, own: ClusterId) {
        for (url, answer) in self.urls.iter().zip(&self.answers) {
            if let Some(report) = answer.report().filter(|report| report.cluster != own) {
                log_cluster_mismatch(own, report.from, report.cluster, url);
            }
        }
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

/// Returns whether a process answers at a listed URL of `member`, as that member of the cluster in `view`.
pub(super) async fn answers_at_listed_url(start: &Start, view: &StoreView, member: NodeId) -> bool {
    let urls = view.members().find(|it| it.id == member.0).map(peer_urls).unwrap_or_default();
    let answers = |url: Url| async move {
        let reply = start.dialer.host.within(LISTED_URL_TIMEOUT, ask(start, &relocated(&start.config, url))).await;
        let Some(Ok((Answer::Report(report), _))) = reply else { return false };
        report.is_from(member, view.cluster_id(), view.founding())
    };
    join_all(Vec::from_iter(urls.into_iter().map(answers))).await.contains(&true)
}

/// Returns the URL of this StatefulSet's pod, if `url` is that of its namesake in another domain.
fn relocated(config: &Config, url: Url) -> Url {
    config.stateful_set.as_ref().and_then(|set| set.relocated(std::slice::from_ref(&url))).unwrap_or(url)
}

async fn ask(Start { config, dialer, starting, .. }: &Start, url: &Url) -> Reply {
    let (mut answer, list) = ask_for_members(dialer, url).await.or_else(|error| {
        let list = starting.received_from(url, dialer.host.now()).ok_or(error)?;
        io::Result::Ok((Answer::Report(list.report()), Some(list)))
    })?;
    if let Answer::Empty { founds, .. } = &mut answer {
        founds.take_if(|it| *it == Starting::ANY_RESTORED && config.starts_from_data());
    }
    let own = config.advertised_peer_urls();
    if let (Answer::Report(report), Some(MemberList { list, .. })) = (&mut answer, &list)
        && list.members.iter().all(|member| peer_urls(member) != own)
    {
        for (listed, member) in report.members.iter_mut().zip(&list.members) {
            let relocated = config.stateful_set.as_ref().and_then(|set| set.relocated(&peer_urls(member)));
            listed.resolves_to_own = relocated.is_some_and(|url| own.contains(&url))
                || same_urls(&dialer.host, &peer_urls(member), own).await.unwrap_or(false);
        }
    }
    Ok((answer, list))
}
