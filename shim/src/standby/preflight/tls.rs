//! Compares the certificates that this member presents and requires with those of the source.

use detcd_core::api::Status;

use super::Difference;
use super::addresses::{dialled, listens};
use crate::config::tls::{FlagFile, TlsConfig};
use crate::net::tls::Trial;
use crate::os::urls::Url;
use crate::pki::x509::Role;
use crate::standby::Standby;

impl Standby {
    /// Returns why a client that trusts the source would reject this member's certificate for one of `names`. Without
    /// such a name, the member is on another machine, and one of the source's names will do.
    pub(super) fn check_certificate(
        &self,
        follows_with_tls: bool,
        names: &[String],
        advertised: &[Url],
    ) -> Option<String> {
        let pair = self.config.tls.identity.as_ref().filter(|_| self.settings.takeover_urls.iter().any(Url::is_tls))?;
        let trusted_cas = match self.settings.source.cacert.clone() {
            Some(path) => Some(FlagFile { flag: "standby-cacert", path }),
            None if follows_with_tls => None,
            None => Some(self.config.tls.trusted_cas.clone()?),
        };
        let trial = Trial::new(&TlsConfig { trusted_cas, ..TlsConfig::default() }).ok()?;
        let rejection = |name: &str| {
            let why = trial.verify(&pair.certificate, Role::Server, Some(name)).err()?;
            Some(format!("the source's clients would reject --{} for {name}: {why}", pair.certificate.flag))
        };
        if !names.is_empty() {
            return names.iter().find_map(|name| rejection(name));
        }
        let all = advertised.iter().filter(|url| url.is_tls()).map(|url| rejection(url.server_name()));
        all.collect::<Option<Vec<String>>>()?.into_iter().next()
    }

    /// Describes where this member would admit other clients than the source does.
    pub(super) async fn compare_client_certificates(&self, advertised: &[Url]) -> Vec<String> {
        let Standby { config, settings, .. } = self;
        let urls = if settings.takeover_urls.is_empty() { &config.listen_client_urls } else { &settings.takeover_urls };
        let mut differences = Vec::new();
        for url in urls {
            match (config.requires_certificate_at(url), self.source_requires_certificate(url, advertised).await) {
                (true, Some(false)) => {
                    differences.push(format!("{url} requires a client certificate, unlike the source"))
                }
                (false, Some(true)) => {
                    differences.push(format!("{url} requires no client certificate, unlike the source"))
                }
                _ => {}
            }
        }
        if let Some(path) = settings.source.cert.clone().filter(|_| config.tls.trusted_cas.is_some())
            && let Ok(trial) = Trial::new(&config.tls)
            && let Err(why) = trial.verify(&FlagFile { flag: "standby-cert", path }, Role::Client, None)
        {
            differences.push(format!("it would reject a client of the source, such as --standby-cert: {why}"));
        }
        differences
    }

    /// Tries the source without a certificate: at `own` if it listens there, and otherwise where it advertises.
    async fn source_requires_certificate(&self, own: &Url, advertised: &[Url]) -> Option<bool> {
        let host = self.calls.host();
        let mut candidates = advertised.to_vec();
        candidates.sort_by_key(|url| url.is_tls() != own.is_tls());
        if self.settings.takeover_urls.contains(own)
            && let Some(local) = dialled(host, own).await
            && listens(host, &local).await == Some(true)
        {
            candidates = vec![local];
        }
        for url in &candidates {
            if host.connect(url).await.is_ok() {
                return Some(url.is_tls() && self.read_at(url, false).await.is_none());
            }
        }
        None
    }

    /// Finds out whether only the source, which answers at `url`, takes the name in a certificate for a user.
    pub(super) async fn compare_users_by_certificate(&self, url: &Url) -> Result<Option<Difference>, String> {
        let may_differ = self.calls.view().auth().is_enabled() && !self.config.users.by_certificate;
        if !may_differ || self.settings.source.cert.is_none() {
            return Ok(None);
        }
        let read = self.read_at(url, true).await.ok_or("the source has stopped answering")?;
        let what = "the source knows users by their certificates; give --client-cert-auth";
        let names_user = !read.is_err_and(|error| error.is(Status::UserEmpty));
        Ok(names_user.then(|| Difference::new("authentication", what.into())))
    }
}
