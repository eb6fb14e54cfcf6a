//! Chooses the source of the credentials for S3.

use std::sync::Arc;

use object_store::CredentialProvider;
use object_store::aws::AmazonS3ConfigKey as Key;
use object_store::aws::{AmazonS3Builder, AwsCredential};

use super::failure::{Failure, Kind};
use super::profile::{Settings, SharedFiles};

fn read_keys(files: &SharedFiles) -> Result<AwsCredential, String> {
    let mut settings = files.read(&files.profile);
    let pair = settings.remove("aws_access_key_id").zip(settings.remove("aws_secret_access_key"));
    let (key_id, secret_key) = pair.ok_or_else(|| {
        format!(
            "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add them to the profile {:?} of the \
             shared credentials file",
            files.profile
        )
    })?;
    Ok(AwsCredential { key_id, secret_key, token: settings.remove("aws_session_token") })
}

#[async_trait::async_trait]
impl CredentialProvider for SharedFiles {
    type Credential = AwsCredential;

    /// Reads the files for each request, so that keys can be rotated. They may be empty while they are rewritten.
    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        read_keys(self).map(Arc::new).map_err(|text| object_store::Error::Generic {
            store: "S3",
            source: Box::new(Failure { kind: Kind::Unreachable, text }),
        })
    }
}

/// Adds the profile's keys, unless the environment has credentials. Without a complete source, `object_store` asks the
/// instance metadata service, even if that is disabled.
pub(super) fn configure(mut builder: AmazonS3Builder, settings: &Settings) -> Result<AmazonS3Builder, String> {
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"]
    {
        if settings.variable(name).is_some_and(|it| it.contains(char::is_control)) {
            return Err(format!("{name} has a newline or another control character"));
        }
    }
    if let Some(endpoint) = settings.get("ec2_metadata_service_endpoint") {
        builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
    }
    let has = |key: Key| builder.get_config_value(&key).is_some();
    if has(Key::AccessKeyId) || has(Key::SecretAccessKey) || has(Key::WebIdentityTokenFile) && has(Key::RoleArn) {
        return Ok(builder);
    }
    let has_role = has(Key::ContainerCredentialsRelativeUri)
        || has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile);
    let is_named = settings.variable("AWS_PROFILE").or(settings.variable("AWS_SHARED_CREDENTIALS_FILE")).is_some();
    match read_keys(&settings.files) {
        Ok(_) => Ok(builder.with_credentials(Arc::new(settings.files.clone()))),
        Err(why) if !has_role && (is_named || settings.is_on("ec2_metadata_disabled")) => Err(why),
        Err(_) => Ok(builder),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_source_does_not_lead_to_a_disabled_metadata_service() {
        for key in [Key::WebIdentityTokenFile, Key::ContainerCredentialsFullUri] {
            let builder = AmazonS3Builder::new().with_config(key, "x");
            assert!(configure(builder, &Settings::of("AWS_EC2_METADATA_DISABLED=true")).is_err());
        }
    }

    #[test]
    fn the_metadata_service_is_where_its_standard_variable_says() {
        let settings = Settings::of("AWS_EC2_METADATA_SERVICE_ENDPOINT=http://[::1]/");
        let builder = configure(AmazonS3Builder::new(), &settings).unwrap();
        assert_eq!(builder.get_config_value(&Key::MetadataEndpoint).unwrap(), "http://[::1]");
    }
}
