//! The names of the variants of faults. `scenario/kinds/variants.rs` says which kind has which.

use serde::{Deserialize, Serialize};

macro_rules! variants {
    ($($Variant:ident = $name:literal,)+) => {
        /// One of the things that a kind of fault can do. The reference of scenarios lists them for each kind.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
        #[non_exhaustive]
        pub enum Variant {
            $(#[doc = concat!("`", $name, "`")] #[serde(rename = $name)] $Variant,)+
        }

        impl Variant {
            /// Returns the name of this variant in scenarios and traces.
            pub fn name(self) -> &'static str {
                match self {
                    $(Variant::$Variant => $name,)+
                }
            }
        }
    };
}

variants! {
    Outgoing = "outgoing",
    Incoming = "incoming",
    OneLinkOut = "one-link-out",
    OneLinkIn = "one-link-in",
    LostHost = "lost-host",
    Reboot = "reboot",
    Killed = "killed",
    StaysFull = "stays-full",
    Reusable = "reusable",
    Cached = "cached",
    Reverted = "reverted",
    BitFlip = "bit-flip",
    LostSectors = "lost-sectors",
    Wal = "wal",
    AnyFile = "any-file",
    Checkpoint = "checkpoint",
    Watermark = "watermark",
    Across = "across",
    Rejoins = "rejoins",
    StaysDown = "stays-down",
    Fast = "fast",
    Slow = "slow",
    NewKey = "new-key",
    Plaintext = "plaintext",
    WrongAddress = "wrong-address",
    Failure = "failure",
}
