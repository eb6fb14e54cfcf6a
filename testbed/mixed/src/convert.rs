//! Converts inputs to the previous release's types, and outputs to today's. Protobuf messages go through their
//! encoding. Frames and file contents are bytes, and are passed on untouched.

use detcd_core as today;
use prost::Message;

/// Converts a value to the type of the same name in the other release.
pub(crate) trait Convert<T> {
    fn convert(self) -> T;
}

impl<A: Convert<B>, B> Convert<Vec<B>> for Vec<A> {
    fn convert(self) -> Vec<B> {
        self.into_iter().map(A::convert).collect()
    }
}

impl<A: Convert<B>, B> Convert<Option<B>> for Option<A> {
    fn convert(self) -> Option<B> {
        self.map(A::convert)
    }
}

impl<A: Convert<C>, B: Convert<D>, C, D> Convert<Result<C, D>> for Result<A, B> {
    fn convert(self) -> Result<C, D> {
        self.map(A::convert).map_err(B::convert)
    }
}

impl<A: Convert<C>, B: Convert<D>, C, D> Convert<(C, D)> for (A, B) {
    fn convert(self) -> (C, D) {
        (self.0.convert(), self.1.convert())
    }
}

/// Implements the conversion of one type. The expression can name the type's two versions as `From` and `To`.
macro_rules! convert {
    ($from:ident -> $to:ident, $($path:ident)::+, |$value:pat_param| $body:expr) => {
        const _: () = {
            type From = $from::$($path)::+;
            type To = $to::$($path)::+;
            impl Convert<To> for From {
                fn convert(self) -> To {
                    let $value = self;
                    $body
                }
            }
        };
    };
}

/// Implements the conversion of a struct, field by field. Those after a semicolon are new.
macro_rules! convert_fields {
    ($from:ident -> $to:ident, $($path:ident)::+ { $($field:ident),+ $(; $($new:ident),+)? }) => {
        convert!($from -> $to, $($path)::+, |From { $($field),+ }| To {
            $($field: $field.convert(),)+
            $($($new: Default::default(),)+)?
        });
    };
}

/// Implements the conversion of an enum, variant by variant. A tuple variant names its fields.
macro_rules! convert_variants {
    ($from:ident -> $to:ident, $($path:ident)::+:
        $($variant:ident $({ $($field:ident),+ })? $(($($item:ident),+))?),+) => {
        convert!($from -> $to, $($path)::+, |value| match value {
            $(From::$variant $({ $($field),+ })? $(($($item),+))? => {
                To::$variant $({ $($field: $field.convert()),+ })? $(($($item.convert()),+))?
            })+
            #[allow(unreachable_patterns, reason = "some of the enums are not exhaustive")]
            other => panic!("the other release has no {other:?}"),
        });
    };
}

macro_rules! unchanged {
    ($($name:ty),+) => {
        $(impl Convert<$name> for $name {
            fn convert(self) -> $name {
                self
            }
        })+
    };
}

macro_rules! convert_ids {
    ($($name:ident),+) => {
        $(convert!(today -> previous, types::$name, |id| previous::types::$name(id.0));
        convert!(previous -> today, types::$name, |id| today::types::$name(id.0));)+
    };
}

fn recode<T: Message + Default>(message: &impl Message) -> T {
    T::decode(bytes::Bytes::from(message.encode_to_vec())).expect("both releases have etcd's messages")
}

unchanged!(bool, u64, i64, String, &'static str, bytes::Bytes, std::sync::Arc<str>);
convert_ids!(CallId, DiskOp, HashId, LeaseId, LogIndex, NodeId, StreamId, Term);
convert!(today -> previous, Instant, |at| To::from_nanos(at.as_nanos()));
convert!(previous -> today, Instant, |at| To::from_nanos(at.as_nanos()));

// Inputs.
convert_variants!(today -> previous, Input:
    Wakeup, Peer { from, frame }, Link { peer, up }, Removed { by }, Call { call, deadline, request },
    CallBy { caller, call, deadline, request }, Cancel { call }, Stream { stream, op }, DiskDone { op, result },
    Memory(memory), HandOn, Stop);
convert_fields!(today -> previous, MemoryUse { used_bytes, limit_bytes });
convert_variants!(today -> previous, StreamOp:
    Open, Request(request), RequestBy(caller, request), Credit(bytes), Close);
convert_variants!(today -> previous, DiskReply: Done, Data(bytes));
convert_variants!(today -> previous, DiskError: NoSpace, Io(error));
convert_variants!(today -> previous, api::Caller: Nobody, User { name, auth_revision }, Token(hash), Member);
convert!(today -> previous, proto::etcdserverpb::WatchRequest, |request| recode(&request));
convert!(today -> previous, api::Request, |request| {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    To::decode(request.name(), bytes.into()).expect("the previous release has this RPC")
});

// Effects.
convert!(previous -> today, api::Response, |response| {
    let mut bytes = Vec::new();
    response.encode(&mut bytes);
    To::decode(response.name(), bytes.into()).expect("today's release has this RPC")
});
convert!(previous -> today, api::Status, |status| {
    let is_same = |other: &&To| (other.code() as u8, other.message()) == (status.code() as u8, status.message());
    *To::ALL.iter().find(is_same).expect("today's release has this error")
});
convert!(previous -> today, watch::WatchMessage, |message| recode(&message));
convert_variants!(previous -> today, DiskAction:
    Allocate { file, size_bytes }, Append { file, offset, bytes }, Read { file, offset, len }, Rename { from, to },
    Remove { file }, Sync { file }, SyncDir { dir });
convert_variants!(previous -> today, HaltReason:
    Disk { what, error }, Damaged { file, offset, what }, Foreign { what }, Bootstrapped { by }, Displaced { by },
    Unknown { index }, TooOld { what }, Removed, Inconsistent { revision, is_outvoted }, LostAcknowledged { what },
    Diverged { by });

// Notes and status.
convert_variants!(previous -> today, Note:
    Voted { term, candidate }, Role { role, term, leader }, Appended { index, term, entry }, Applying(entry),
    Applied { index, term, state }, Installing { index, term }, Installed { index, term, state },
    Unbound { members }, Configured { index, conf }, Durable { index, term, vote }, ReadConfirmed { call, term },
    LeaseGranted { lease, index }, LeaseExpired { lease, term }, LeaseGone { lease, index },
    LeaseRenewed { lease }, LeaseCheckpointProposed { lease, remaining_s }, LeaseProposalPostponed,
    LeaseCheckpointed { lease, remaining_s, index }, Scanned { keys }, Deleted { keys },
    Judged { index, revision, entry, refusal }, CompactionProposed { revision, request },
    Compacted { revision, proposer, request }, MembersDiffer { revision, corrupt }, StateDiffers { member },
    Damaged(reason), Phase(phase), Mark(text));
convert!(previous -> today, digest::Digest, |digest| today::digest::Digest(digest.0));
convert_fields!(previous -> today, log::Entry { term, index, kind, data });
convert_variants!(previous -> today, log::EntryKind: Normal, ConfChange, ConfChangeV2);
convert_fields!(previous -> today, log::ConfState { voters, learners, voters_outgoing, learners_next, auto_leave });
convert_fields!(previous -> today, NodeStatus {
    phase, member, role, term, leader, commit, applied, last, durable, state, unheard, version, readiness, members,
    is_disk_full, encryption, standing, diverged_peer, is_stranded; erased
});
convert!(previous -> today, encryption::EncryptionStatus, |status| {
    assert_eq!(status, From::default(), "members have no keys with mixed versions");
    To::default()
});
convert_variants!(previous -> today, Phase: Loading { read_bytes, total_bytes }, Repairing, Serving, Stopping, Halted);
convert_variants!(previous -> today, Role: Follower, PreCandidate, Candidate, Leader);
convert_variants!(previous -> today, Readiness: CatchingUp, CaughtUp, Ready);
convert_variants!(previous -> today, Standing: Counts, Unbound, DiskFull);
convert_variants!(previous -> today, PeerRejection:
    OlderVersion, OtherFounding, OtherDirectory, OtherHistory, LostHistory
);
