//! Generates tonic gRPC clients for the services.
#![allow(clippy::disallowed_methods, reason = "this runs at build time")]

use std::path::PathBuf;
use std::{env, fs};

use detcd_build::services::{Row, SERVICES, message, snake};
use proc_macro2::TokenStream;
use tonic_build::CodeGenBuilder;

fn main() {
    let generator = CodeGenBuilder::new();
    let services = SERVICES.iter().map(|(package, name, calls)| Service::new(package, name, calls));
    let hidden_client = |service| format!("#[doc(hidden)] {}", generator.generate_client(&service, ""));
    let clients: String = services.map(hidden_client).collect();
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo gives an OUT_DIR"));
    fs::write(out.join("services.rs"), clients).expect("OUT_DIR can be written");
    println!("cargo::rerun-if-changed=build.rs");
}

/// A gRPC service for which a client is generated.
struct Service {
    package: &'static str,
    name: &'static str,
    /// The name in Rust: `Kv` for `KV`.
    type_name: String,
    calls: Vec<Call>,
}

struct Call {
    name: &'static str,
    /// The name in Rust: `hash_kv` for `HashKV`.
    function_name: String,
    /// The Rust paths of the request and response types, each with whether it is streamed.
    request: String,
    streams_requests: bool,
    response: String,
    streams_responses: bool,
}

impl Service {
    fn new(package: &'static str, name: &'static str, calls: &[Row]) -> Service {
        let message = |text: &str| {
            let (name, is_stream) = message(text);
            (format!("::detcd_core::proto::{package}::{name}"), is_stream)
        };
        let calls = calls.iter().map(|(name, request, response)| {
            let ((request, streams_requests), (response, streams_responses)) = (message(request), message(response));
            Call { name, function_name: snake(name), request, streams_requests, response, streams_responses }
        });
        let type_name = name[..1].to_string() + &snake(name)[1..];
        Service { package, name, type_name, calls: calls.collect() }
    }
}

impl tonic_build::Service for Service {
    type Comment = String;
    type Method = Call;

    fn name(&self) -> &str {
        &self.type_name
    }

    fn package(&self) -> &str {
        self.package
    }

    fn identifier(&self) -> &str {
        self.name
    }

    fn methods(&self) -> &[Call] {
        &self.calls
    }

    fn comment(&self) -> &[String] {
        &[]
    }
}

impl tonic_build::Method for Call {
    type Comment = String;

    fn name(&self) -> &str {
        &self.function_name
    }

    fn identifier(&self) -> &str {
        self.name
    }

    fn codec_path(&self) -> &str {
        "::tonic_prost::ProstCodec"
    }

    fn client_streaming(&self) -> bool {
        self.streams_requests
    }

    fn server_streaming(&self) -> bool {
        self.streams_responses
    }

    fn comment(&self) -> &[String] {
        &[]
    }

    fn request_response_name(&self, _: &str, _: bool) -> (TokenStream, TokenStream) {
        let path = |message: &str| message.parse().expect("a path is made of tokens");
        (path(&self.request), path(&self.response))
    }
}
