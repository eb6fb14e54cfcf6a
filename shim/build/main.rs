//! The build script. From the messages of `detcd-core` and the table of services, it generates the protobuf descriptors
//! that the JSON gateway uses.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this runs at build time")]

mod descriptors;

use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message;

fn main() {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo gives an OUT_DIR"));
    let messages = Path::new("../core/src/proto");
    fs::write(out.join("descriptors.bin"), descriptors::describe(messages).encode_to_vec()).expect("it can be written");
    println!("cargo::rerun-if-changed=build");
    println!("cargo::rerun-if-changed={}", messages.display());
}
