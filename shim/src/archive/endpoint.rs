//! The region and the URLs of a bucket, by the rules of botocore.

use std::net::IpAddr;

use http::Uri;

use super::http::host_of;
use super::profile::Settings;

pub(super) fn region(settings: &Settings) -> &str {
    let variable = settings.variable("AWS_REGION").or(settings.variable("AWS_DEFAULT_REGION"));
    variable.or(settings.get("region")).unwrap_or("us-east-1")
}

/// Returns the domain of a region in its partition.
fn domain(region: &str) -> String {
    match region.split('-').next() {
        Some("cn") => format!("{region}.amazonaws.com.cn"),
        Some("eusc") => format!("{region}.amazonaws.eu"),
        _ => format!("{region}.amazonaws.com"),
    }
}

/// Returns where a web identity token is exchanged. `AWS_ENDPOINT_URL` names the store, and does not apply.
pub(super) fn sts_url(settings: &Settings) -> String {
    let regional = || format!("https://sts.{}", domain(region(settings)));
    settings.variable("AWS_ENDPOINT_URL_STS").map_or_else(regional, String::from)
}

fn custom_endpoint(settings: &Settings) -> Option<String> {
    let variable =
        ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"].iter().find_map(|it| settings.variable(it));
    let of_service = || {
        let section = format!("services {}", settings.profile.get("services")?);
        settings.files.read(&section).remove("s3.endpoint_url")
    };
    variable.map(String::from).or_else(of_service).or_else(|| settings.profile.get("endpoint_url").cloned())
}

fn aws_endpoint(settings: &Settings) -> String {
    let fips = if settings.is_on("use_fips_endpoint") { "-fips" } else { "" };
    let dualstack = if settings.is_on("use_dualstack_endpoint") { ".dualstack" } else { "" };
    format!("https://s3{fips}{dualstack}.{}", domain(region(settings)))
}

/// Returns the URL below which the objects of a bucket are, without a final slash.
pub(super) fn bucket_url(settings: &Settings, bucket: &str) -> Result<String, &'static str> {
    let custom = custom_endpoint(settings);
    let is_custom = custom.is_some();
    let endpoint = custom.unwrap_or_else(|| aws_endpoint(settings));
    let endpoint = endpoint.trim_end_matches('/');
    let uri = endpoint.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    let uri = uri.filter(|_| !endpoint.contains(['@', '?', '#'])).ok_or(match is_custom {
        true => "AWS_ENDPOINT_URL must be http[s]://HOST[:PORT], without credentials",
        false => "AWS_REGION must be a region such as us-east-1",
    })?;
    // With this variable of `object_store`, the endpoint already has the bucket.
    if is_custom && settings.is_on("virtual_hosted_style_request") {
        return Ok(endpoint.into());
    }
    let prefers_host = match settings.get("s3.addressing_style").unwrap_or("auto") {
        "auto" => !is_custom,
        "virtual" => true,
        "path" => false,
        _ => return Err("AWS_S3_ADDRESSING_STYLE, or the profile's addressing_style, must be auto, virtual or path"),
    };
    Ok(match prefers_host && can_be_subdomain(bucket, &uri) {
        true => endpoint.replacen("://", &format!("://{bucket}."), 1),
        false => format!("{endpoint}/{bucket}"),
    })
}

fn can_be_subdomain(bucket: &str, endpoint: &Uri) -> bool {
    // A wildcard certificate covers only one label.
    let allows_dots = endpoint.scheme_str() == Some("http");
    bucket.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '-') || it == '.' && allows_dots)
        && (3..=63).contains(&bucket.len())
        && bucket.trim_matches(['-', '.']) == bucket
        && host_of(endpoint).parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_has_the_url_that_botocore_gives_it() {
        for (variables, bucket, url) in [
            ("AWS_REGION=eu-west-1 AWS_DEFAULT_REGION=x", "abc", "https://abc.s3.eu-west-1.amazonaws.com"),
            ("AWS_DEFAULT_REGION=cn-north-1", "abc", "https://abc.s3.cn-north-1.amazonaws.com.cn"),
            ("AWS_REGION=eusc-de-east-1", "abc", "https://abc.s3.eusc-de-east-1.amazonaws.eu"),
            ("AWS_ENDPOINT_URL=", "abc.def", "https://s3.us-east-1.amazonaws.com/abc.def"),
            ("", "Old_Name", "https://s3.us-east-1.amazonaws.com/Old_Name"),
            ("AWS_S3_ADDRESSING_STYLE=path", "abc", "https://s3.us-east-1.amazonaws.com/abc"),
            ("AWS_USE_FIPS_ENDPOINT=true", "abc", "https://abc.s3-fips.us-east-1.amazonaws.com"),
            ("AWS_USE_DUALSTACK_ENDPOINT=true", "abc", "https://abc.s3.dualstack.us-east-1.amazonaws.com"),
            ("AWS_ENDPOINT_URL=http://x AWS_ENDPOINT_URL_S3=http://h:9/p/", "abc", "http://h:9/p/abc"),
            ("AWS_S3_ADDRESSING_STYLE=virtual AWS_ENDPOINT_URL=https://h:9/", "abc", "https://abc.h:9"),
            ("AWS_S3_ADDRESSING_STYLE=virtual AWS_ENDPOINT_URL=https://h", "abc.def", "https://h/abc.def"),
            ("AWS_S3_ADDRESSING_STYLE=virtual AWS_ENDPOINT_URL=http://h", "abc.def", "http://abc.def.h"),
            ("AWS_S3_ADDRESSING_STYLE=virtual AWS_ENDPOINT_URL=http://[::1]:9", "abc", "http://[::1]:9/abc"),
        ] {
            assert_eq!(bucket_url(&Settings::of(variables), bucket), Ok(url.into()), "{variables}");
        }
    }

    #[test]
    fn tokens_are_exchanged_in_the_partition_of_the_region() {
        assert_eq!(sts_url(&Settings::of("AWS_REGION=cn-north-1")), "https://sts.cn-north-1.amazonaws.com.cn");
    }
}
