//! Finds the passwords on a command line, which every user of the machine can read in the process list.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

/// The flags that can hold a password, each with the variable that has the same effect.
const FLAGS: [(&str, &str); 6] = [
    ("discovery-password", "ETCD_DISCOVERY_PASSWORD"),
    ("discovery-user", "ETCD_DISCOVERY_USER"),
    ("password", "ETCDCTL_PASSWORD"),
    ("standby-password", "ETCD_STANDBY_PASSWORD"),
    ("standby-user", "ETCD_STANDBY_USER"),
    ("user", "ETCDCTL_USER"),
];

/// A command line whose passwords have been moved to the environment.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Hidden {
    /// The other arguments.
    pub arguments: Vec<OsString>,
    /// The variables to set.
    pub variables: BTreeMap<&'static str, OsString>,
}

/// Returns an equivalent of valid `arguments` without passwords, if they have any.
pub fn hide(arguments: impl IntoIterator<Item = OsString>) -> Option<Hidden> {
    let (mut arguments, mut hidden, mut has_password) = (arguments.into_iter(), Hidden::default(), false);
    while let Some(argument) = arguments.next() {
        let flag = argument.as_bytes().strip_prefix(b"-").map(|it| it.strip_prefix(b"-").unwrap_or(it));
        let mut parts = flag.unwrap_or_default().splitn(2, |byte| *byte == b'=');
        let name = parts.next().unwrap_or_default();
        let Some((flag, variable)) = FLAGS.into_iter().find(|(flag, _)| flag.as_bytes() == name) else {
            let is_last_flag = argument == "--";
            hidden.arguments.push(argument);
            if is_last_flag {
                hidden.arguments.extend(arguments.by_ref());
            }
            continue;
        };
        let value = parts.next().map(|it| OsString::from_vec(it.into())).or_else(|| arguments.next())?;
        has_password |= if flag.ends_with("user") { value.as_bytes().contains(&b':') } else { !value.is_empty() };
        hidden.variables.insert(variable, value);
    }
    has_password.then_some(hidden)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_move_to_the_environment_in_every_spelling() {
        for (line, expected) in [
            ("--name a --standby-user root", None),
            ("undelete -- --user=a:b", None),
            ("--standby-user root:pw --name a", Some("--name a | ETCD_STANDBY_USER=root:pw")),
            ("-discovery-password=a=b --discovery-password c", Some(" | ETCD_DISCOVERY_PASSWORD=c")),
            ("top --user=root --password pw", Some("top | ETCDCTL_PASSWORD=pw ETCDCTL_USER=root")),
        ] {
            let text = hide(line.split(' ').map(OsString::from)).map(|Hidden { arguments, variables }| {
                let variables = variables.iter().map(|(name, value)| format!("{name}={}", value.display()));
                format!("{} | {}", arguments.join(" ".as_ref()).display(), variables.collect::<Vec<_>>().join(" "))
            });
            assert_eq!(text.as_deref(), expected, "{line}");
        }
    }
}
