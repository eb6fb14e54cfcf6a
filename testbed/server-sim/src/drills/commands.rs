//! Drills in which an operator runs `detcd` beside a running member.

// `check_certs` requires: 4 Server certificate
// `invalid_flags` forbids: 4 Syntax; 4 Configuration file
// `second_process` forbids: 4 --force-new-cluster; 7 The data directory is locked

use std::pin::pin;

use detcd_sim::prng::nth;

use super::{Drill, DrillResult, or_retry, skip_unless};
use crate::clients::users::root;
use crate::falsify::awaited;
use crate::flags;
use crate::host::tcp::CLIENT_PORT;
use crate::host::world::{SECOND, host_name, within};
use crate::launch::run_beside;
use crate::pki::{Defect, Subject};
use crate::settings::{KeyKind, ORIGINAL};

/// The flags for which `?` is a valid value, is only a warning, or does not matter to a member that has data.
const FREE_FORM: [&str; 17] = [
    "name",
    "data-dir",
    "wal-dir",
    "initial-cluster",
    "initial-cluster-token",
    "discovery-srv",
    "discovery-srv-name",
    "metrics",
    "cors",
    "host-whitelist",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-hostname",
    "log-outputs",
    "pre-vote",
    "enable-pprof",
    "enable-distributed-tracing",
    "distributed-tracing-sampling-rate",
];

const PORT_TAKEN: &str = "cannot listen";

impl Drill {
    /// Runs a command on the drilled member's machine, and returns its output or its error.
    async fn command(&self, arguments: Vec<String>) -> DrillResult<Result<String, String>> {
        let line = arguments.join(" ");
        let process = pin!(run_beside(&self.world, self.machine, arguments));
        let ended = within(90 * SECOND, awaited(&line, process)).await;
        ensure!(ended.is_some(), "`detcd {line}` does not end");
        or_retry(ended.flatten(), "a command")
    }

    /// Checks that a command fails with an error that contains `cause`.
    async fn check_refused(&self, arguments: Vec<String>, cause: &str) -> DrillResult {
        let text = arguments.join(" ");
        let result = self.command(arguments).await?;
        ensure!(result.as_ref().is_err_and(|error| error.contains(cause)), "no `{cause}` in {result:?} of `{text}`");
        // A process that accepts its flags fails at the member's ports, and that error names a flag, too.
        let fails_at_port = result.as_ref().is_err_and(|error| error.contains(PORT_TAKEN));
        ensure!(cause == PORT_TAKEN || !fails_at_port, "`{text}` fails only at a port: {result:?}");
        Ok(())
    }

    /// Writes a certificate chain and its key to the drilled member's machine, as `NAME.crt` and `NAME.key`.
    fn provision(&self, name: &str, subject: &Subject, defect: Option<Defect>) {
        let identity = self.clients.cluster.ca.issue(subject, defect);
        let volume = &mut self.world.lock().machines[self.machine].volume;
        volume.provision(&format!("{name}.crt"), identity.chain_pem().as_bytes());
        volume.provision(&format!("{name}.key"), identity.key.pem().as_bytes());
    }

    /// Returns the member's own flags, followed by others that override them.
    fn flags_with(&self, others: &[&str]) -> Vec<String> {
        [self.clients.cluster.planned_unit(self.machine).flags(&self.world, self.machine), words(others)].concat()
    }
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

/// No other process touches the directories or takes the ports of a running member.
pub(super) async fn second_process(drill: &Drill) -> DrillResult {
    let (dir, scheme) = (format!("/data/{ORIGINAL}"), drill.world.settings.scheme());
    let ports = ["peer", "client", "metrics"].iter().zip(3_000..);
    let ports: Vec<String> = ports.map(|(of, port)| format!("--listen-{of}-urls={scheme}://0.0.0.0:{port}")).collect();
    let elsewhere = |others: &[&str]| [drill.flags_with(others), ports.clone()].concat();
    drill.check_refused(drill.flags_with(&[]), PORT_TAKEN).await?;
    drill.check_refused(elsewhere(&[]), "in use").await?;
    if drill.world.settings.has_wal_dir(drill.machine) {
        drill.check_refused(elsewhere(&["--data-dir=/data/other"]), "wal-dir").await?;
    } else {
        drill.check_refused(elsewhere(&["--data-dir=/data/other", "--force-new-cluster"]), "no member data").await?;
    }
    drill.check_refused(words(&["verify", &dir]), "in use").await?;
    drill.check_refused(words(&["restore", "/backup.db", "--data-dir", &dir]), "not empty").await
}

/// An invalid value is refused with the name of its flag, whether it is an argument, a variable or in a file.
pub(super) async fn invalid_flags(drill: &Drill) -> DrillResult {
    for n in 0..4 {
        let mut flags = drill.flags_with(&[]);
        let name = flags[drill.pick(n, flags.len())][2..].split('=').next().unwrap_or_default().to_string();
        if !FREE_FORM.contains(&&*name) {
            // A later value of the same flag would win.
            flags.retain(|flag| flag[2..].split('=').next() != Some(&name));
            flags.push(format!("--{name}=?"));
            let arguments = flags::in_any_form(&drill.world, drill.machine, flags);
            drill.check_refused(arguments, name.trim_start_matches("experimental-")).await?;
        }
    }
    Ok(())
}

/// `check-certs` accepts a valid certificate with any kind of key, and rejects a defective one.
pub(super) async fn check_certs(drill: &Drill) -> DrillResult {
    skip_unless(drill.world.settings.has_tls)?;
    let subject = Subject { key: KeyKind::draw(nth(drill.draw, 0)), ..Subject::client(&drill.world.settings) };
    let check = |others: &[&str]| [words(&["check-certs"]), drill.flags_with(others)].concat();
    drill.provision("new", &subject, None);
    let own = ["--cert-file=/new.crt", "--key-file=/new.key", "--client=/new.crt", "--peer=/own.crt"];
    let result = drill.command(check(&own)).await?;
    ensure!(result.is_ok(), "check-certs rejects valid certificates: {result:?}");
    let other = Subject { number: 51, key: KeyKind::P256, ..subject };
    drill.provision("other", &other, Some(Defect::draw(&drill.world, false, nth(drill.draw, 1))));
    drill.check_refused(check(&["--client=/other.crt"]), "FAILED  --client").await?;
    drill.check_refused(check(&[own[0], "--key-file=/other.key"]), "FAILED").await
}

/// `detcd top` reports on a member, whether that has the console or not.
pub(super) async fn top(drill: &Drill) -> DrillResult {
    let ((user, password), settings) = (root(), &drill.world.settings);
    let endpoint = format!("--endpoints={}:{CLIENT_PORT}", host_name(drill.machine));
    let format = if drill.flip(0) { "json" } else { "simple" };
    let mut arguments = words(&["top", &endpoint, &format!("--user={user}:{password}"), "-w", format]);
    arguments.extend(
        words(&["--cacert=/ca.crt", "--cert=/own.crt", "--key=/own.key"]).into_iter().filter(|_| settings.has_tls),
    );
    let result = drill.command(arguments).await?;
    let is_expected = result.as_ref().is_ok_and(|text| text.contains(&drill.machine.to_string()));
    retry_unless!(is_expected, "`detcd top` gives {result:?}");
    Ok(())
}
