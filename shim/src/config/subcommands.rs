//! Parses the flags that only subcommands have.

use std::collections::BTreeMap;
use std::time::Duration;

use detcd_core::archive::Target;
use detcd_core::proto::authpb::permission;

use super::arguments::{
    ArchiveNow, ClientFlags, Gateway, Matching, Migrate, Reconcile, Restore, Takeover, Top, Undelete, Verify,
};
use super::backups::PointInTime;
use super::durations;
use super::encryption::KeyFlags;
use super::flags::{Command, FlagsError, boolean, flag};
use crate::os::urls::{Url, UrlError};

/// The subcommands that take no flags of a member.
pub(super) const WITH_OWN_FLAGS: [&str; 8] =
    ["verify", "top", "gateway", "undelete", "migrate", "takeover", "reconcile", "archive-now"];

/// The flags of [`ClientFlags`]. etcdctl's environment variables supply their defaults.
const CLIENT_FLAGS: [&str; 6] = ["endpoints", "user", "password", "cacert", "cert", "key"];

/// A flag on the command line, whose value may be the next argument.
struct Given<'a> {
    name: &'a str,
    value: Option<String>,
    rest: &'a mut dyn Iterator<Item = String>,
}

impl Given<'_> {
    fn text(&mut self, name: &'static str, about: &'static str) -> Result<String, FlagsError> {
        self.value.take().or_else(|| self.rest.next()).ok_or(FlagsError::MissingValue { name, about })
    }

    fn switch(&mut self, name: &'static str) -> Result<bool, FlagsError> {
        boolean(name, self.value.take())
    }

    fn timeout(&mut self) -> Result<Duration, FlagsError> {
        let value = self.text("timeout", "Duration, such as 1m0s")?;
        durations::parse(&value).ok_or(FlagsError::NotATime { name: "timeout", value })
    }

    fn is_json(&mut self) -> Result<bool, FlagsError> {
        match self.text("write-out", "Output format: simple or json")?.as_str() {
            "json" => Ok(true),
            "simple" => Ok(false),
            other => Err(FlagsError::NotAFormat(other.into())),
        }
    }

    /// Parses `--revision` and `--time`. Like the following methods, it returns false for any other flag.
    fn target(&mut self, target: &mut Target) -> Result<bool, FlagsError> {
        let new = match self.name {
            "revision" => {
                let value = self.text("revision", "The revision to restore")?;
                parse_revision(&value).ok_or(FlagsError::NotARevision(value))?
            }
            "time" => {
                let value = self.text("time", "An RFC 3339 timestamp")?;
                parse_time(&value).ok_or(FlagsError::NotATimestamp(value))?
            }
            _ => return Ok(false),
        };
        match (std::mem::replace(target, new), new) {
            (Target::Time(_), Target::Revision(_)) | (Target::Revision(_), Target::Time(_)) => {
                Err(FlagsError::Conflict("revision", "time"))
            }
            _ => Ok(true),
        }
    }

    fn point(&mut self, point: &mut PointInTime) -> Result<bool, FlagsError> {
        match self.name {
            "mark-compacted" => point.mark_compacted = Some(self.switch("mark-compacted")?),
            "bump-revision" => {
                let (name, value) =
                    ("bump-revision", self.text("bump-revision", "Amount to add to the restored revision")?);
                let number = value.parse().ok().filter(|number| *number >= 0);
                point.bump = Some(number.ok_or(FlagsError::NotANumber { name, value })?);
            }
            _ => return self.target(&mut point.target),
        }
        Ok(true)
    }

    fn keys(&mut self, keys: &mut KeyFlags) -> Result<bool, FlagsError> {
        match self.name {
            "encryption-key-file" => keys.file = Some(self.text("encryption-key-file", "Path to the key file")?),
            "encryption-key-command" => keys.command = Some(self.text("encryption-key-command", "Shell command")?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn client(&mut self, client: &mut ClientFlags) -> Result<bool, FlagsError> {
        let Some(name) = CLIENT_FLAGS.into_iter().find(|name| *name == self.name) else { return Ok(false) };
        client.set(name, self.text(name, "see --help")?);
        Ok(true)
    }
}

pub(super) fn parse_revision(text: &str) -> Option<Target> {
    text.parse().ok().filter(|revision| *revision > 0).map(Target::Revision)
}

pub(super) fn parse_time(text: &str) -> Option<Target> {
    chrono::DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis().try_into().ok().map(Target::Time)
}

impl ClientFlags {
    fn of_environment(environment: impl IntoIterator<Item = (String, String)>) -> ClientFlags {
        let (mut environment, mut client) = (BTreeMap::from_iter(environment), ClientFlags::default());
        for name in CLIENT_FLAGS {
            client.set(name, environment.remove(&format!("ETCDCTL_{}", name.to_uppercase())).unwrap_or_default());
        }
        client
    }

    /// Sets one of [`CLIENT_FLAGS`]. An empty value selects its default.
    fn set(&mut self, name: &str, value: String) {
        let value = Some(value).filter(|value| !value.is_empty());
        match name {
            "endpoints" => self.endpoints = value.unwrap_or_else(|| "127.0.0.1:2379".into()),
            "user" => self.user = value,
            "password" => self.password = value,
            "cacert" => self.cacert = value.map(Into::into),
            "cert" => self.cert = value.map(Into::into),
            _ => self.key = value.map(Into::into),
        }
    }
}

/// Passes each flag to `take`, which returns whether it knows it. Returns the other arguments, or `None` for `--help`.
fn each_flag(
    mut arguments: impl Iterator<Item = String>,
    mut take: impl FnMut(&mut Given<'_>) -> Result<bool, FlagsError>,
) -> Result<Option<Vec<String>>, FlagsError> {
    let mut others = Vec::new();
    while let Some(argument) = arguments.next() {
        if argument == "--" {
            others.extend(arguments.by_ref());
        } else if !argument.starts_with('-') {
            others.push(argument);
        } else {
            let (name, value) = flag(&argument)?;
            let mut given = Given { name, value, rest: &mut arguments };
            if matches!(name, "help" | "h") && given.switch("help")? {
                return Ok(None);
            } else if !take(&mut given)? {
                return Err(FlagsError::Unknown(name.into()));
            }
        }
    }
    Ok(Some(others))
}

/// Parses the arguments of one of [`WITH_OWN_FLAGS`].
pub(super) fn parse(
    name: &str,
    arguments: impl Iterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Command, FlagsError> {
    let client = ClientFlags::of_environment(environment);
    match name {
        "verify" => verify(arguments),
        "top" => top(arguments, client),
        "undelete" => undelete(arguments, client),
        "migrate" => migrate(arguments, client),
        "takeover" => takeover(arguments, client),
        "reconcile" => reconcile(arguments, client),
        "archive-now" => archive_now(arguments, client),
        // As in etcd, `start` may appear anywhere among the flags. No flag takes it as a value.
        _ => gateway(arguments.filter(|argument| argument != "start")),
    }
}

fn verify(arguments: impl Iterator<Item = String>) -> Result<Command, FlagsError> {
    let mut args = Verify::default();
    let dirs = each_flag(arguments, |given| {
        match given.name {
            "save" => args.save = Some(given.text("save", "Path of the backup file to write")?.into()),
            "wal-dir" => args.wal_dir = Some(given.text("wal-dir", "Path to the member's WAL directory")?.into()),
            "compare" => args.compare = Some(given.text("compare", "Path to a backup or a data directory")?.into()),
            "list" => args.lists_only = given.switch("list")?,
            "write-out" | "w" => args.as_json = given.is_json()?,
            _ => return Ok(given.keys(&mut args.keys)? || given.point(&mut args.point)?),
        }
        Ok(true)
    })?;
    let Some(dirs) = dirs else { return Ok(Command::Help) };
    let mut dirs = dirs.into_iter().filter(|dir| !dir.is_empty()).map(Into::into);
    if args.lists_only && args.save.is_some() {
        return Err(FlagsError::Conflict("list", "save"));
    }
    Ok(Command::Verify(Verify { dir: dirs.next().ok_or(FlagsError::NoDirectory)?, other_dirs: dirs.collect(), ..args }))
}

fn top(arguments: impl Iterator<Item = String>, client: ClientFlags) -> Result<Command, FlagsError> {
    let mut args = Top { client, as_json: false };
    let others = each_flag(arguments, |given| match given.name {
        "write-out" | "w" => given.is_json().map(|is_json| args.as_json = is_json).map(|()| true),
        _ => given.client(&mut args.client),
    })?;
    without_arguments(others, Command::Top(args))
}

/// Returns a command that takes only flags, given the result of [`each_flag`].
fn without_arguments(others: Option<Vec<String>>, command: Command) -> Result<Command, FlagsError> {
    match others.map(|others| others.into_iter().next()) {
        None => Ok(Command::Help),
        Some(None) => Ok(command),
        Some(Some(stray)) => Err(FlagsError::NotAFlag(stray)),
    }
}

fn reconcile(arguments: impl Iterator<Item = String>, client: ClientFlags) -> Result<Command, FlagsError> {
    let mut args = Reconcile { client, timeout: Duration::from_secs(300), ..Reconcile::default() };
    let others = each_flag(arguments, |given| {
        match given.name {
            "keep-peer-urls" => {
                let (name, about) = ("keep-peer-urls", "Comma-separated list of peer URLs");
                let value = given.text(name, about)?;
                let urls = Url::parse_list(&value).or(Err(FlagsError::NotAnAddress { name, value }))?;
                args.peer_urls.extend(urls.iter().map(Url::to_string));
            }
            "enable-auth" => args.enables_auth = given.switch("enable-auth")?,
            "ensure-user" => {
                let (name, about) = ("ensure-user", "NAME:PASSWORD_FILE");
                let value = given.text(name, about)?;
                let (user, file) = value.split_once(':').ok_or(FlagsError::MissingValue { name, about })?;
                args.users.push((user.into(), file.into()));
            }
            "grant" => {
                let (name, about) = ("grant", "NAME:read|write|readwrite:PREFIX");
                let value = given.text(name, about)?;
                let grant = value.split_once(':').and_then(|(user, rest)| {
                    let (access, prefix) = rest.split_once(':')?;
                    Some((user.into(), permission::Type::from_str_name(&access.to_uppercase())?, prefix.into()))
                });
                args.grants.push(grant.ok_or(FlagsError::MissingValue { name, about })?);
            }
            "timeout" => args.timeout = given.timeout()?,
            _ => return given.client(&mut args.client),
        }
        Ok(true)
    })?;
    without_arguments(others, Command::Reconcile(args))
}

fn archive_now(arguments: impl Iterator<Item = String>, client: ClientFlags) -> Result<Command, FlagsError> {
    let mut args = ArchiveNow { client, timeout: Duration::from_secs(600) };
    let others = each_flag(arguments, |given| match given.name {
        "timeout" => given.timeout().map(|timeout| args.timeout = timeout).map(|()| true),
        _ => given.client(&mut args.client),
    })?;
    without_arguments(others, Command::ArchiveNow(args))
}

fn undelete(arguments: impl Iterator<Item = String>, client: ClientFlags) -> Result<Command, FlagsError> {
    let mut args = Undelete { client, ..Undelete::default() };
    let mut is_prefix = false;
    let mut is_glob = false;
    let mut is_namespace = false;
    let patterns = each_flag(arguments, |given| {
        match given.name {
            "prefix" => is_prefix = given.switch("prefix")?,
            "glob" => is_glob = given.switch("glob")?,
            "kubernetes-namespace" => is_namespace = given.switch("kubernetes-namespace")?,
            "dry-run" => args.is_dry_run = given.switch("dry-run")?,
            "overwrite" => args.overwrites = given.switch("overwrite")?,
            "without-lease" => args.drops_leases = given.switch("without-lease")?,
            "archive-url" => args.archive = Some(given.text("archive-url", "s3://BUCKET/PREFIX or a directory")?),
            _ => {
                return Ok(given.target(&mut args.target)?
                    || given.keys(&mut args.keys)?
                    || given.client(&mut args.client)?);
            }
        }
        Ok(true)
    })?;
    let matching = match (is_prefix, is_glob) {
        (true, true) => return Err(FlagsError::Conflict("prefix", "glob")),
        (true, _) if is_namespace => return Err(FlagsError::Conflict("prefix", "kubernetes-namespace")),
        (_, true) if is_namespace => return Err(FlagsError::Conflict("glob", "kubernetes-namespace")),
        _ if is_namespace => Matching::KubernetesNamespace,
        (true, _) => Matching::Prefix,
        (_, true) => Matching::Glob,
        _ => Matching::Exact,
    };
    Ok(patterns.map_or(Command::Help, |patterns| Command::Undelete(Undelete { patterns, matching, ..args })))
}

fn migrate(arguments: impl Iterator<Item = String>, client: ClientFlags) -> Result<Command, FlagsError> {
    let mut args = Migrate { client, ..Migrate::default() };
    let dirs = each_flag(arguments, |given| {
        match given.name {
            "save" => args.save = Some(given.text("save", "Path of the backup file to write")?.into()),
            "undo" => args.undoes = given.switch("undo")?,
            _ => return Ok(given.keys(&mut args.keys)? || given.client(&mut args.client)?),
        }
        Ok(true)
    })?;
    let with_dirs = |dirs: Vec<String>| Migrate { new_dirs: dirs.into_iter().map(Into::into).collect(), ..args };
    Ok(dirs.map(with_dirs).map_or(Command::Help, Command::Migrate))
}

fn takeover(arguments: impl Iterator<Item = String>, client: ClientFlags) -> Result<Command, FlagsError> {
    let mut args = Takeover { client, timeout: Duration::from_secs(30), ..Takeover::default() };
    let others = each_flag(arguments, |given| {
        match given.name {
            "source-endpoints" => args.source_endpoints = Some(given.text("source-endpoints", "Client URLs")?),
            "stop-command" => args.stop_command = Some(given.text("stop-command", "Shell command")?),
            "timeout" => args.timeout = given.timeout()?,
            "accept" => args.accepted.extend(given.text("accept", "Differences")?.split(',').map(String::from)),
            "dry-run" => args.is_dry_run = given.switch("dry-run")?,
            "undo" => args.undoes = given.switch("undo")?,
            "force" => args.is_forced = given.switch("force")?,
            _ => return given.client(&mut args.client),
        }
        Ok(true)
    })?;
    let others_given =
        [("dry-run", args.is_dry_run), ("force", args.is_forced), ("stop-command", args.stop_command.is_some())];
    match others_given.into_iter().find(|(_, is_given)| args.undoes && *is_given) {
        Some((flag, _)) => Err(FlagsError::Conflict("undo", flag)),
        None => without_arguments(others, Command::Takeover(args)),
    }
}

/// Parses the arguments of `detcd gateway start`.
fn gateway(mut arguments: impl Iterator<Item = String>) -> Result<Command, FlagsError> {
    let mut args = Gateway::default();
    let non_empty = |value: String| Some(value).filter(|value| !value.is_empty());
    let mut endpoints = Vec::new();
    while let Some(argument) = arguments.next() {
        let (name, value) = flag(&argument)?;
        let mut value_of =
            |name, about| value.clone().or_else(|| arguments.next()).ok_or(FlagsError::MissingValue { name, about });
        match name {
            "endpoints" => {
                let about = "Comma-separated list of member endpoints (host:port)";
                endpoints.extend(addresses("endpoints", &value_of("endpoints", about)?)?);
                args.endpoints.clone_from(&endpoints);
            }
            "listen-addr" => {
                let value = value_of("listen-addr", "Address to listen on (host:port)")?;
                args.listen = addresses("listen-addr", &value)?.swap_remove(0);
            }
            "discovery-srv" => args.discovery_domain = non_empty(value_of("discovery-srv", "DNS domain")?),
            "discovery-srv-name" => args.discovery_suffix = non_empty(value_of("discovery-srv-name", "Suffix")?),
            "insecure-discovery" => args.insecure_discovery = boolean("insecure-discovery", value.clone())?,
            "trusted-ca-file" => args.has_ca_file = !value_of("trusted-ca-file", "Path")?.is_empty(),
            "retry-delay" => {
                let value = value_of("retry-delay", "Duration, such as 1m0s")?;
                args.retry_delay =
                    durations::parse(&value).ok_or(FlagsError::NotATime { name: "retry-delay", value })?;
            }
            "help" | "h" if boolean("help", value.clone())? => return Ok(Command::Help),
            _ => return Err(FlagsError::Unknown(name.into())),
        }
    }
    Ok(Command::Gateway(args))
}

/// Parses the value of the flag `name`: a non-empty, comma-separated list of addresses, with or without a scheme.
fn addresses(name: &'static str, text: &str) -> Result<Vec<Url>, FlagsError> {
    let parts = text.split(',').map(|part| part.trim().trim_end_matches('/')).filter(|part| !part.is_empty());
    let urls: Result<Vec<Url>, UrlError> = parts
        .map(|part| {
            Url::parse(&format!("http://{}", part.trim_start_matches("http://").trim_start_matches("https://")))
        })
        .collect();
    match urls {
        Ok(urls) if !urls.is_empty() => Ok(urls),
        _ => Err(FlagsError::NotAnAddress { name, value: text.into() }),
    }
}

impl Restore {
    /// Parses a flag that only `detcd restore` has. Returns false for any other flag.
    pub(super) fn takes(
        &mut self,
        name: &str,
        value: &Option<String>,
        rest: &mut impl Iterator<Item = String>,
    ) -> Result<bool, FlagsError> {
        let mut given = Given { name, value: value.clone(), rest };
        match name {
            "skip-hash-check" => self.skip_hash_check = given.switch("skip-hash-check")?,
            "source-wal-dir" => {
                let dir = given.text("source-wal-dir", "The stopped member's --wal-dir")?.into();
                match self.source_wal_dir.is_none() || self.other_dirs.is_empty() {
                    true => self.source_wal_dir = Some(dir),
                    false => self.other_wal_dirs.push(dir),
                }
            }
            _ => return given.point(&mut self.point),
        }
        Ok(true)
    }
}
