//! The shared credentials and configuration files of AWS, which `object_store` does not read.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use object_store::CredentialProvider;
use object_store::aws::AmazonS3ConfigKey as Key;
use object_store::aws::{AmazonS3Builder, AwsCredential};

use crate::disk::fs::fs;

/// Returns the settings of a profile in an INI file. Nested settings are left out.
pub(crate) fn parse_profile(text: &str, profile: &str) -> BTreeMap<String, String> {
    let (mut settings, mut is_wanted, mut nested_below) = (BTreeMap::new(), false, None);
    for line in text.trim_start_matches('\u{feff}').lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let indent = line.len() - line.trim_start().len();
        if let Some((section, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let section = section.trim();
            (is_wanted, nested_below) = (section.strip_prefix("profile ").unwrap_or(section).trim() == profile, None);
        } else if let Some((name, value)) = line.split_once('=')
            && nested_below.is_none_or(|parent| indent <= parent)
        {
            nested_below = value.trim().is_empty().then_some(indent);
            if is_wanted && nested_below.is_none() {
                settings.insert(name.trim().to_ascii_lowercase(), value.trim().to_string());
            }
        }
    }
    settings
}

pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The profile in the shared files. They are read for each request, so that credentials can be rotated.
#[derive(Debug)]
struct SharedFiles {
    /// The configuration file, and the credentials file, which overrides it.
    paths: Vec<PathBuf>,
    profile: String,
}

impl SharedFiles {
    fn new() -> SharedFiles {
        let files = [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")];
        let path = |(name, file)| variable(name).or_else(|| Some(format!("{}/.aws/{file}", variable("HOME")?)));
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
        SharedFiles { paths: files.into_iter().filter_map(path).map(PathBuf::from).collect(), profile }
    }

    fn settings(&self) -> BTreeMap<String, String> {
        let texts = self.paths.iter().filter_map(|path| fs().read(path).ok());
        texts.flat_map(|text| parse_profile(&String::from_utf8_lossy(&text), &self.profile)).collect()
    }

    fn credential(&self) -> Result<AwsCredential, String> {
        let mut settings = self.settings();
        let pair = settings.remove("aws_access_key_id").zip(settings.remove("aws_secret_access_key"));
        let (key_id, secret_key) = pair.ok_or_else(|| {
            format!(
                "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add them to the profile {:?} of \
                 the shared credentials file",
                self.profile
            )
        })?;
        Ok(AwsCredential { key_id, secret_key, token: settings.remove("aws_session_token") })
    }
}

#[async_trait::async_trait]
impl CredentialProvider for SharedFiles {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let failed = |why: String| object_store::Error::Generic { store: "S3", source: why.into() };
        self.credential().map(Arc::new).map_err(failed)
    }
}

/// Adds what the environment has not set from the shared files, and checks the endpoint. Without any credentials,
/// `object_store` asks the instance metadata service.
pub(super) fn configure(mut builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
    let in_headers =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"];
    if let Some(name) = in_headers.iter().find(|name| variable(name).is_some_and(|it| it.contains(char::is_control))) {
        return Err(format!("{name} has a newline or another control character"));
    }
    let files = SharedFiles::new();
    let mut settings = files.settings();
    for (key, name) in [(Key::Region, "region"), (Key::Endpoint, "endpoint_url")] {
        if let Some(value) = settings.remove(name).filter(|_| builder.get_config_value(&key).is_none()) {
            builder = builder.with_config(key, value);
        }
    }
    let has = |key: &Key| builder.get_config_value(key).is_some();
    for endpoint in [Key::Endpoint, Key::S3Endpoint].iter().filter_map(|key| builder.get_config_value(key)) {
        let uri = endpoint.parse::<http::Uri>().ok().filter(|uri| uri.query().is_none() && !endpoint.contains('@'));
        if !matches!(uri.as_ref().and_then(http::Uri::scheme_str), Some("http" | "https")) {
            return Err("AWS_ENDPOINT_URL must be http[s]://HOST[:PORT], without credentials".into());
        }
    }
    let has_role = [Key::ContainerCredentialsRelativeUri, Key::ContainerCredentialsFullUri].iter().any(has);
    let is_named = ["AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE"].into_iter().any(|name| variable(name).is_some());
    let has_no_metadata = variable("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    if [Key::AccessKeyId, Key::SecretAccessKey, Key::WebIdentityTokenFile].iter().any(has) {
        return Ok(builder);
    }
    match files.credential() {
        Ok(_) => Ok(builder.with_credentials(Arc::new(files))),
        Err(why) if !has_role && (is_named || has_no_metadata) => Err(why),
        Err(_) => Ok(builder),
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
        assert_eq!((read("default"), read("third")), (vec!["region a".into()], vec!["region c".into()]));
        assert_eq!(read("other"), ["key x=/+y", "region b"]);
        assert!(read("absent").is_empty());
    }
}
