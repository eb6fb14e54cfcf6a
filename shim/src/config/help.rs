//! The texts of `--help` for the subcommands.

pub(super) struct Subcommand {
    pub name: &'static str,
    arguments: &'static str,
    about: &'static str,
    pub flags: &'static str,
    /// The flags of a member that it also takes.
    pub member_flags: &'static [&'static str],
    /// Whether it also takes [`CLIENT_FLAGS`].
    pub is_client: bool,
    /// The arguments of an example.
    pub example: &'static str,
}

impl Subcommand {
    pub fn usage(&self) -> String {
        format!("\n  detcd {} {}{}\n", self.name, self.arguments, self.about)
    }
}

pub(super) const CLIENT_FLAGS: &str = "
Connection (the defaults are ETCDCTL_ENDPOINTS, ETCDCTL_USER and so on):
  --endpoints '127.0.0.1:2379'
    Comma-separated list of client URLs.
  --user ''
    A user with the root role, as name:password.
  --password ''
    The password, if --user is only a name.
  --cacert ''
    Path to the PEM CA certificates that verify the members.
  --cert ''
    Path to the PEM client certificate.
  --key ''
    Path to the private key of the client certificate.
";

pub(super) const SUBCOMMANDS: [Subcommand; 10] = [
    Subcommand {
        name: "restore",
        arguments: "FILE|ARCHIVE|DIR... [flags]",
        about: "
    Create a data directory from a backup (etcdctl snapshot save), from an archive (--archive-url), or from the newest
    of the data directories of stopped members. Backups and directories may be detcd's or etcd's.",
        flags: "
  --skip-hash-check 'false'
    Do not verify the backup's checksum. Required for a db file copied from an etcd data directory.
  --revision ''
    Restore this revision instead of the newest. `detcd verify` prints the available ones. Required if the source may
    lack acknowledged writes.
  --time ''
    Restore an archive as it was at this RFC 3339 time, such as 2026-01-31T12:00:00Z.
  --bump-revision '1000000000'
    Amount to add to the restored revision, so that revisions do not go backwards for existing clients. With 0, the
    revisions and their history are kept: give it only if no client has seen a later one, as in a planned migration.
  --mark-compacted 'true'
    Mark all earlier revisions as compacted, so that watchers get a compaction error and resynchronize. With
    --bump-revision 0, the default is false.
  --source-wal-dir ''
    The --wal-dir of the stopped member, if it had one. Repeat it for each data directory, in the same order.
",
        member_flags: &[
            "name",
            "data-dir",
            "wal-dir",
            "initial-cluster",
            "initial-cluster-token",
            "initial-advertise-peer-urls",
            "encryption-key-file",
            "encryption-key-command",
        ],
        is_client: false,
        example: "backup.db --name m1 --data-dir m1.etcd --initial-cluster-token restored-1",
    },
    Subcommand {
        name: "verify",
        arguments: "ARCHIVE|DIR... [flags]",
        about: "
    Check an archive, or the data directories of stopped members, without modifying them, and print the revisions that
    can be restored. Exits with status 0 if all are undamaged.",
        flags: "
  --save ''
    Write a backup of the newest recoverable state to this file, even if the data directory is damaged. Keys with
    damaged values are left out, and listed. The exit status is 1 if writes may be missing, unless --revision is given.
  --revision '', --time '', --bump-revision '0', --mark-compacted 'false'
    Which state to save, and with which revision. They work as for detcd restore. Only an archive is bumped by default.
  --compare ''
    Compare with this backup or data directory: print the revision at which they diverge, and the keys that differ.
  --list 'false'
    Only list the revisions of an archive, without reading its objects.
  --wal-dir ''
    Read the WAL from this directory. Needed only if the symlink member/wal does not lead to it.
  --encryption-key-file '', --encryption-key-command ''
    The member's keys, if its data is encrypted. A saved backup is not encrypted.
  -w, --write-out 'simple'
    Output format: simple or json.
",
        member_flags: &[],
        is_client: false,
        example: "m1.etcd --save rescued.db",
    },
    Subcommand {
        name: "undelete",
        arguments: "KEY... [flags]",
        about: "
    Show when keys changed, and write their former values back into the running cluster.",
        flags: "
  --prefix 'false', --glob 'false'
    The arguments are prefixes, or patterns in which * matches any bytes.
  --kubernetes-namespace 'false'
    Restore Kubernetes namespaces with all their objects. Each argument is a namespace's name or key.
  --revision '', --time ''
    Take the values from this revision or RFC 3339 time. The default is just before the last deletion of a key.
  --archive-url ''
    The cluster's archive, for revisions that are compacted, and for --time.
  --encryption-key-file '', --encryption-key-command ''
    The keys of an encrypted archive.
  --dry-run 'false'
    Show the changes and all former values, and write nothing.
  --overwrite 'false'
    Also replace values that were written later.
  --without-lease 'false'
    Also restore keys whose leases are gone. They will not expire.
",
        member_flags: &[],
        is_client: true,
        example: "--prefix /shop/ --dry-run",
    },
    Subcommand {
        name: "archive-now",
        arguments: "[flags]",
        about: "
    Store a base (a snapshot) in the cluster's archive. Exits with status 0 once all earlier writes can be restored.",
        flags: "
  --timeout '10m0s'
    How long to wait for the base.
",
        member_flags: &[],
        is_client: true,
        example: "--endpoints 10.0.0.1:2379",
    },
    Subcommand {
        name: "takeover",
        arguments: "--stop-command COMMAND | --dry-run | --undo | --force [flags]",
        about: "
    Promote a standby (--standby-of) in place of its source, without losing a write. Repeat it after an interruption.",
        flags: "
  --stop-command ''
    A shell command that kills all members of the source with SIGKILL, and keeps them from restarting. It cannot prompt.
  --dry-run 'false'
    Check the conditions, and change nothing in the source.
  --undo 'false'
    Call off a takeover that has not promoted the standby, and let the source accept writes again.
  --force 'false'
    Promote although the source is lost. Writes may be lost, and watchers have to list again.
  --accept ''
    Differences between the standby and the source that are intended: addresses, tls, authentication or limits.
  --source-endpoints ''
    The client URLs of the source. The default is the standby's --standby-of. --endpoints names the standby, and the
    other connection flags apply to both.
  --timeout '30s'
    How long the stop command may run, the source may take to stop, and the standby to listen on its
    --takeover-listen-urls.
",
        member_flags: &[],
        is_client: true,
        example: "--endpoints 10.0.0.1:2479 --stop-command ./kill-etcd.sh",
    },
    Subcommand {
        name: "migrate",
        arguments: "--save FILE | --undo [DIR...] [flags]",
        about: "
    Stop writes to an etcd or detcd cluster, save a complete backup, and print the next steps. --undo resumes writes.",
        flags: "
  --save ''
    Stop the writes, and write the backup to this file.
  --undo 'false'
    Let the old cluster accept writes again. Refuses if a DIR, the data directory of a new member, has newer writes.
  --encryption-key-file '', --encryption-key-command ''
    The encryption keys of each DIR.
",
        member_flags: &[],
        is_client: true,
        example: "--endpoints 10.0.0.1:2379 --save migrated.db",
    },
    Subcommand {
        name: "reconcile",
        arguments: "[flags]",
        about: "
    Remove the members that --keep-peer-urls does not list, and create users. It retries, and is idempotent.",
        flags: "
  --keep-peer-urls ''
    Remove each member that has none of these comma-separated peer URLs.
  --enable-auth 'false'
    Create the user root with the password of --user, and enable authentication.
  --ensure-user ''
    NAME:PASSWORD_FILE. Create this user or set its password, and give it a role of the same name. May be repeated.
  --grant ''
    NAME:read|write|readwrite:PREFIX. The role NAME gets exactly the permissions of its --grant flags.
  --timeout '5m0s'
    How long to retry.
",
        member_flags: &[],
        is_client: true,
        example: "--user root:secret --enable-auth --ensure-user app:app.password --grant app:readwrite:/app/",
    },
    Subcommand {
        name: "check-certs",
        arguments: "[flags]",
        about: "
    Try the certificates that a member's flags name, without starting it. Exits with status 0 if all are accepted.",
        flags: "
  --client ''
    Also verify this PEM certificate chain as a client's. May be repeated.
  --peer ''
    Also verify this PEM certificate chain as a connecting peer's. May be repeated.
  Any flag of a member
    See detcd --help. Pass the flags or environment variables with which the member will start.
",
        member_flags: &[],
        is_client: false,
        example: "--cert-file m1.crt --key-file m1.key --trusted-ca-file ca.crt --client app.crt",
    },
    Subcommand {
        name: "top",
        arguments: "[flags]",
        about: "
    Print the heaviest prefixes, clients and reads, and who holds the most watchers, leases and connections.
    Each member knows only its own clients.",
        flags: "
  -w, --write-out 'simple'
    Output format: simple or json.
",
        member_flags: &[],
        is_client: true,
        example: "--endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379",
    },
    Subcommand {
        name: "gateway",
        arguments: "start [flags]",
        about: "
    Run a TCP proxy that spreads client connections over the members.",
        flags: "
  --endpoints '127.0.0.1:2379'
    Comma-separated list of member endpoints (host:port) to forward connections to.
  --listen-addr '127.0.0.1:23790'
    Address to listen on for client connections.
  --retry-delay '1m0s'
    How long to avoid an unreachable endpoint before trying it again.
  --discovery-srv ''
    DNS domain whose SRV records list the endpoints, instead of --endpoints.
  --discovery-srv-name ''
    Suffix of the service name in those SRV records.
  --insecure-discovery 'false'
    Also use the SRV records of endpoints without TLS.
",
        member_flags: &[],
        is_client: false,
        example: "start --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379",
    },
];

/// Returns the start of `detcd --help`.
pub(super) fn usage() -> String {
    let subcommands = String::from_iter(SUBCOMMANDS.iter().map(Subcommand::usage));
    format!(
        "Usage:

  detcd [flags]
    Start a cluster member. Every flag can also be set in the environment: ETCD_NAME, ETCD_DATA_DIR and so on.
{subcommands}
  detcd --version
    Print the version and exit.

  detcd [SUBCOMMAND] -h | --help
    Print this help, or the flags and an example of a subcommand.
"
    )
}
