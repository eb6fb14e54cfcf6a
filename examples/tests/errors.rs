//! Checks that the examples report common errors as a single readable line.

use std::net::TcpListener;
use std::process::Command;

#[test]
fn an_unreachable_cluster_and_an_invalid_endpoint_are_reported_in_one_line() {
    let socket = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let nobody = socket.local_addr().expect("an address").to_string();
    drop(socket);
    let config = env!("CARGO_BIN_EXE_config");
    for (program, arguments, endpoints, expected) in [
        (config, &["set", "shop/rate", "7"][..], nobody.as_str(), "Error: cluster unavailable: "),
        (env!("CARGO_BIN_EXE_lock"), &["ann"], &nobody, "Error: cluster unavailable: "),
        (config, &["history", "shop/rate"], "no address", "Error: invalid uri: "),
    ] {
        let ended = Command::new(program).args(arguments).env("ETCDCTL_ENDPOINTS", endpoints).output();
        let ended = ended.expect("it starts");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.code(), Some(1), "{said}");
        assert!(said.lines().last().is_some_and(|last| last.starts_with(expected)), "{said}");
        assert!(said.lines().count() <= 2, "a retry notice and the error: {said}");
    }
}
