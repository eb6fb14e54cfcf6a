//! What other members say of themselves, and to whom this one does not listen.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::node_status::Unheard;
use crate::peer::Speaker;
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::NodeId;

/// Who has been silent for so many election timeouts is not spoken of any more: it may be gone for good.
const REPORTED_ELECTION_TIMEOUTS: u32 = 10;

/// The other members, as far as they were heard.
#[derive(Default)]
pub(crate) struct Peers {
    known: BTreeMap<NodeId, PeerInfo>,
}

/// What a member said last.
struct PeerInfo {
    at: Instant,
    speaker: Speaker,
    /// It showed that its history is another one than this member's.
    proven: Option<Unheard>,
    /// Why this member does not listen to it.
    rejection: Option<Unheard>,
}

impl Peers {
    /// A member speaks. On an error, whatever it says has to be passed over.
    pub(crate) fn record_and_check(
        &mut self,
        now: Instant,
        view: &StoreView,
        speaker: &Speaker,
    ) -> Result<(), Unheard> {
        let before = self.known.get(&speaker.member);
        let same = before.filter(|info| info.speaker.directory == speaker.directory);
        let proven = same.and_then(|info| info.proven);
        let rejection = rejection_reason(view, speaker).or(proven);
        self.known.insert(speaker.member, PeerInfo { at: now, speaker: *speaker, proven, rejection });
        rejection.map_or(Ok(()), Err)
    }

    /// A member, which was just heard, has shown that its history is another one, and how.
    pub(crate) fn record_divergence(&mut self, member: NodeId, why: Unheard) {
        if let Some(info) = self.known.get_mut(&member) {
            (info.proven, info.rejection) = (Some(why), Some(why));
        }
    }

    /// The newest version that a member can be part of, if it was heard so lately.
    pub(crate) fn version_of(&self, member: NodeId, now: Instant, lately: Duration) -> Option<u64> {
        let info = self.known.get(&member)?;
        (now - info.at <= lately).then_some(info.speaker.version)
    }

    /// Whether it is pointless to say something to a member: it would answer, and not be listened to. One that has been
    /// silent for `lately` may have changed, and may wait to be spoken to.
    pub(crate) fn is_rejected(&self, member: NodeId, now: Instant, lately: Duration) -> bool {
        self.known.get(&member).is_some_and(|info| info.rejection.is_some() && now - info.at <= lately)
    }

    /// A member that is not listened to, and why, if it has spoken lately.
    pub(crate) fn rejected_peer(&self, now: Instant, election_timeout: Duration) -> Option<(NodeId, Unheard)> {
        let lately = election_timeout * REPORTED_ELECTION_TIMEOUTS;
        let mut speaking = self.known.iter().filter(|(_, info)| now - info.at <= lately);
        speaking.find_map(|(member, info)| Some((*member, info.rejection?)))
    }
}

/// Why a member has to be passed over that says this of itself.
fn rejection_reason(view: &StoreView, speaker: &Speaker) -> Option<Unheard> {
    let Speaker { version, founding, directory, .. } = *speaker;
    let known_directory = view.directory_of(speaker.member);
    // One that joins knows no founding, and is listed. Who is not has the data of a cluster that had none yet, and of
    // which this member was made a new one.
    let is_of_none = || founding == 0 && !view.members().any(|member| member.id == speaker.member.0);
    if version < view.version() {
        Some(Unheard::OlderVersion)
    } else if view.founding() != 0 && founding != view.founding() && (founding != 0 || is_of_none()) {
        Some(Unheard::OtherFounding)
    } else if known_directory != 0 && directory != known_directory {
        Some(Unheard::OtherDirectory)
    } else {
        None
    }
}
