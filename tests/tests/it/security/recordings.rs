//! Tests which sensitive data a `--record` recording exposes.

use detcd_replay::args::RunSelector;
use detcd_replay::flight::Flight;
use detcd_tests::cluster::image;

use super::*;

#[test]
fn a_recording_has_no_password_or_token_and_with_a_key_no_value() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    let keys = ["genpkey -algorithm x25519 -out own", "genpkey -algorithm x25519 -out other"];
    if !keys.iter().chain(&["pkey -in own -pubout -out public"]).all(|words| openssl(folder.path(), words)) {
        return;
    }
    for (name, is_clear) in [("clear", true), ("sealed", false)] {
        let mut flags = vec![format!("--record={}", path(name).display())];
        flags.extend((!is_clear).then(|| format!("--record-public-key={}", path("public").display())));
        let mut cluster = start(1, &flags);
        let token = block_on(async {
            let channel = channel(&cluster, 0);
            set_up(&channel).await;
            let token = log_in(&channel, "app", PASSWORD).await.expect("a token");
            assert_eq!(put(&channel, &token, "app/").await, Code::Ok);
            token
        });
        cluster.terminate(0).expect("it stops");
        let bytes: Vec<u8> = image(&path(name)).expect("it can be read").into_values().flatten().collect();
        let has = [PASSWORD, &token[..16], VALUE].map(|secret| String::from_utf8_lossy(&bytes).contains(secret));
        assert_eq!(has, [false, false, is_clear]);
        let replays = [Some("own"), Some("other"), None].map(|key| {
            let flight =
                Flight::of(&RunSelector { what: path(name), private_key: key.map(path), ..RunSelector::default() });
            flight.and_then(|flight| flight.run(&mut |_| ())) == Ok(true)
        });
        assert_eq!(replays, [true, is_clear, is_clear]);
    }
}
