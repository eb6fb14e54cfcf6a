//! Protobuf messages: etcd's packages under their own names, and detcd's peer protocol.
//!
//! They are written by hand as `prost` structs. Field numbers never change and are never reused, and field names are
//! those of etcd's `.proto` files.

#![expect(missing_docs, reason = "docs/reference/contract.md says what etcd's messages mean")]

/// An enumeration, with the name that each number has in etcd's `.proto` files.
macro_rules! enumeration {
    ($name:ident { $($variant:ident = $number:literal $text:literal,)+ }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
        #[repr(i32)]
        pub enum $name {
            $($variant = $number),+
        }

        impl $name {
            pub fn as_str_name(&self) -> &'static str {
                match self {
                    $(Self::$variant => $text),+
                }
            }

            pub fn from_str_name(name: &str) -> Option<Self> {
                match name {
                    $($text => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

/// `Debug` for a message with a password, its hash or a token: only these fields are shown.
macro_rules! secret {
    ($name:ident shows $($field:ident),+) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name))$(.field(stringify!($field), &self.$field))+.finish_non_exhaustive()
            }
        }
    };
}

pub mod authpb;
#[doc(hidden)]
pub mod detcdpeer;
pub mod etcdserverpb;
#[doc(hidden)]
pub mod leasepb;
pub mod mvccpb;
#[doc(hidden)]
pub mod raftpb;
pub mod v3electionpb;
pub mod v3lockpb;
