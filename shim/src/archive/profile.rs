//! The settings of AWS's tools: environment variables, and the shared files, which `object_store` does not read.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::os::fs::fs;

/// Returns the settings of a profile in an INI file. A nested one is named like `s3.addressing_style`.
pub(crate) fn parse_profile(text: &str, profile: &str) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    let mut is_wanted = false;
    let mut parent: Option<(String, usize)> = None;
    for line in text.trim_start_matches('\u{feff}').lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let indent = line.len() - line.trim_start().len();
        if let Some((section, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let section = section.trim();
            is_wanted = section.strip_prefix("profile ").unwrap_or(section).trim() == profile;
            parent = None;
        } else if is_wanted && let Some((name, value)) = line.split_once('=') {
            let name = name.trim().to_ascii_lowercase();
            let value = value.trim().to_string();
            parent.take_if(|(_, parent_indent)| indent <= *parent_indent);
            match &parent {
                Some((parent, _)) => drop(settings.insert(format!("{parent}.{name}"), value)),
                None if value.is_empty() => parent = Some((name, indent)),
                None => drop(settings.insert(name, value)),
            }
        }
    }
    settings
}

/// The shared files, and the profile that is selected in them.
#[derive(Clone, Debug)]
pub(super) struct SharedFiles {
    /// The configuration file, and the credentials file, which overrides it.
    paths: Vec<PathBuf>,
    pub profile: String,
}

impl SharedFiles {
    /// Reads a section as it is now.
    pub fn read(&self, section: &str) -> BTreeMap<String, String> {
        let texts = self.paths.iter().filter_map(|path| fs().read(path).ok());
        texts.flat_map(|text| parse_profile(&String::from_utf8_lossy(&text), section)).collect()
    }
}

/// The environment and the profile. An empty variable counts as unset.
pub(super) struct Settings {
    pub variables: BTreeMap<String, String>,
    pub files: SharedFiles,
    pub profile: BTreeMap<String, String>,
}

impl Settings {
    pub fn from_env() -> Settings {
        let variables = std::env::vars_os();
        Settings::new(variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())))
    }

    /// Takes the variables from words of the form `NAME=value`.
    #[cfg(test)]
    pub fn of(words: &str) -> Settings {
        Settings::new(words.split(' ').filter_map(|it| it.split_once('=')).map(|it| (it.0.into(), it.1.into())))
    }

    fn new(variables: impl Iterator<Item = (String, String)>) -> Settings {
        let variables: BTreeMap<_, _> = variables.filter(|(_, value)| !value.is_empty()).collect();
        let path = |name: &str, file: &str| {
            variables.get(name).cloned().or_else(|| Some(format!("{}/.aws/{file}", variables.get("HOME")?)))
        };
        let paths = [path("AWS_CONFIG_FILE", "config"), path("AWS_SHARED_CREDENTIALS_FILE", "credentials")];
        let files = SharedFiles {
            paths: paths.into_iter().flatten().map(PathBuf::from).collect(),
            profile: variables.get("AWS_PROFILE").map_or("default", String::as_str).into(),
        };
        Settings { profile: files.read(&files.profile), variables, files }
    }

    pub fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// Returns a setting such as `ca_bundle` from its variable, `AWS_CA_BUNDLE`, or else from the profile.
    pub fn get(&self, name: &str) -> Option<&str> {
        let variable = format!("AWS_{}", name.replace('.', "_").to_ascii_uppercase());
        self.variable(&variable).or(self.profile.get(name).map(String::as_str))
    }

    /// Returns a boolean setting, in any spelling that `object_store` accepts.
    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|it| ["true", "1", "on", "yes", "y"].contains(&it.to_ascii_lowercase().as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_read_as_the_aws_tools_read_it() {
        let text = "\u{feff}[default]\r\nregion=a\r\n[profile  other ] # why\n; region = no\n  REGION = b \n\
                    s3 =\n  region = nested\nkey = x=/+y\n[third]\nregion = c";
        let read =
            |profile| parse_profile(text, profile).into_iter().map(|(k, v)| format!("{k} {v}")).collect::<Vec<_>>();
        assert_eq!(read("default"), ["region a"]);
        assert_eq!(read("third"), ["region c"]);
        assert_eq!(read("other"), ["key x=/+y", "region b", "s3.region nested"]);
        assert!(read("absent").is_empty());
    }
}
