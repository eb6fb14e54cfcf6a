//! The users that `--auth-passwords-dir` and `--auth-users-file` declare.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use detcd_core::accounts::{Account, ROOT};
use detcd_core::proto::authpb::permission::Type;
use serde::Deserialize;

use super::flags::FlagValues;
use super::{ConfigError, invalid, yaml};
use crate::os::fs::fs;

/// Where the declared users are. The files may change while the member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountsConfig {
    /// The directory with one password file for each user.
    pub(crate) passwords: PathBuf,
    users: Option<PathBuf>,
}

/// The contents of the files at one time.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Declared {
    /// Each account with its password. Root is the last.
    pub accounts: Vec<(Result<String, String>, Account)>,
    /// Whether there is a users file, or why it cannot be read.
    pub list: Result<bool, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UsersFile {
    users: Option<Vec<User>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct User {
    name: String,
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
    readwrite: Option<Vec<String>>,
}

impl AccountsConfig {
    pub(super) fn new(given: &FlagValues) -> Result<Option<AccountsConfig>, ConfigError> {
        let users = given.get("auth-users-file").map(PathBuf::from);
        match given.get("auth-passwords-dir") {
            None if users.is_some() => Err(invalid("auth-users-file", "requires --auth-passwords-dir")),
            passwords => Ok(passwords.map(|passwords| AccountsConfig { passwords: passwords.into(), users })),
        }
    }

    /// Reads all files.
    pub(crate) fn read(&self) -> Declared {
        let users = self.read_users();
        let accounts = users.iter().flatten().cloned().chain([Account::root()]);
        let with_password = |account: Account| (read_password(&self.passwords.join(&account.name)), account);
        Declared { accounts: accounts.map(with_password).collect(), list: users.map(|_| self.users.is_some()) }
    }

    /// Reads the users other than root.
    fn read_users(&self) -> Result<Vec<Account>, String> {
        let Some(path) = &self.users else { return Ok(Vec::new()) };
        let users = fs().read(path).map_err(|error| error.to_string()).and_then(|bytes| parse(&bytes));
        users.map_err(|why| format!("--auth-users-file: {}: {why}", path.display()))
    }
}

fn parse(bytes: &[u8]) -> Result<Vec<Account>, String> {
    let file: UsersFile = serde_json::from_value(yaml::parse(bytes)?.into()).map_err(|error| error.to_string())?;
    let mut names = BTreeSet::from([ROOT.to_string(), String::new()]);
    let account = |User { name, read, write, readwrite }| {
        if name.contains('/') || !names.insert(name.clone()) {
            return Err(format!("a name must be unique, not be empty or root, and have no slash; got {name:?}"));
        }
        let mut grants = Vec::new();
        for (access, prefixes) in [(Type::Read, read), (Type::Write, write), (Type::Readwrite, readwrite)] {
            grants.extend(prefixes.into_iter().flatten().map(|prefix| (access, prefix)));
        }
        Ok(Account { name, grants })
    };
    file.users.into_iter().flatten().map(account).collect()
}

/// Reads a password, without the newline that ends a Secret which was made from a file.
pub(crate) fn read_password(file: &Path) -> Result<String, String> {
    let bytes = fs().read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let text = str::from_utf8(&bytes).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(format!("{} is empty", file.display())),
        password => Ok(password.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_file_is_yaml_or_json_and_has_no_unknown_or_ambiguous_entry() {
        let app = Account { name: "app".into(), grants: vec![(Type::Read, "/a".into()), (Type::Write, "".into())] };
        let json = r#"{"users":[{"name":"app","read":["/a"],"write":[""]}]}"#;
        for text in [json, "\u{feff}users:\r\n- name: app\r\n  write: ['']\r\n  read: [/a]\r\n"] {
            assert_eq!(parse(text.as_bytes()), Ok(vec![app.clone()]), "{text}");
        }
        for users in ["{name: a}, {name: a}", "{name: root}", "{name: ../a}", "{name: a, reed: [/]}", "{read: [/]}"] {
            assert!(parse(format!("users: [{users}]").as_bytes()).is_err(), "{users}");
        }
    }
}
