//! Takes passwords out of a command line, which every user of the machine can read in the process list.

use std::ffi::OsString;

use crate::os::shell::HIDDEN_ARGUMENTS;

/// The flags whose value is a password, and those whose value is `name` or `name:password`.
const PASSWORDS: [&str; 3] = ["discovery-password", "password", "standby-password"];
const USERS: [&str; 3] = ["discovery-user", "standby-user", "user"];
const PLACEHOLDER: &str = "(hidden)";

/// A command line without passwords.
pub struct Hidden {
    /// The arguments, with placeholders.
    pub arguments: Vec<OsString>,
    /// The environment variable from which [`reveal`] restores them.
    pub variable: (&'static str, String),
}

/// Returns `arguments` without their passwords, if they have any.
pub fn hide(mut arguments: Vec<OsString>) -> Option<Hidden> {
    let texts: Vec<String> = arguments.iter().map(|argument| argument.to_string_lossy().into()).collect();
    let is_secret = |flag: &str, value: &str| {
        let name = flag.strip_prefix('-').map_or("", |name| name.trim_start_matches('-'));
        value != PLACEHOLDER && (PASSWORDS.contains(&name) || USERS.contains(&name) && value.contains(':'))
    };
    let mut secrets = Vec::new();
    for (at, text) in texts.iter().enumerate() {
        arguments[at] = match text.split_once('=') {
            _ if at > 0 && is_secret(&texts[at - 1], text) => PLACEHOLDER.into(),
            Some((flag, value)) if is_secret(flag, value) => format!("{flag}={PLACEHOLDER}").into(),
            _ => continue,
        };
        secrets.push((at, text));
    }
    let variable = (HIDDEN_ARGUMENTS, serde_json::to_string(&secrets).expect("it has only numbers and strings"));
    (!secrets.is_empty()).then_some(Hidden { arguments, variable })
}

/// Returns the arguments that [`hide`] was given, if `environment` has its variable.
pub fn reveal(mut arguments: Vec<String>, environment: &[(String, String)]) -> Vec<String> {
    let hidden = environment.iter().find(|(name, _)| name == HIDDEN_ARGUMENTS);
    let secrets = hidden.and_then(|(_, value)| serde_json::from_str::<Vec<(usize, String)>>(value).ok());
    for (at, text) in secrets.unwrap_or_default() {
        if let Some(argument) = arguments.get_mut(at).filter(|argument| argument.ends_with(PLACEHOLDER)) {
            *argument = text;
        }
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_once_in_every_spelling_and_come_back() {
        assert!(hide(["--name", "a:b", "--standby-user", "root"].map(OsString::from).into()).is_none());
        for (line, expected) in [
            ("--standby-user root:pw --name a", "--standby-user (hidden) --name a"),
            ("-discovery-password=a=b --password c=d", "-discovery-password=(hidden) --password (hidden)"),
            ("top --user=root --password pw", "top --user=root --password (hidden)"),
        ] {
            let Hidden { arguments, variable: (name, value) } =
                hide(line.split(' ').map(OsString::from).collect()).expect("it has a password");
            assert_eq!(arguments.join(" ".as_ref()), expected);
            assert!(hide(arguments).is_none());
            assert_eq!(
                reveal(expected.split(' ').map(String::from).collect(), &[(name.into(), value)]).join(" "),
                line
            );
        }
    }
}
