//! Chooses the proxy for a request to S3 or STS, from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use super::profile::Settings;

/// Never proxied: loopback, and the metadata services of instances and containers, which send credentials in plaintext.
const LOCAL: &str = "localhost,127.0.0.0/8,::1,169.254.0.0/16,fd00:ec2::/32";

/// Returns the proxy for `target`, if it has one. An invalid proxy fails only the requests that would use it.
pub(super) fn choose(settings: &Settings, target: &Uri) -> Result<Option<Intercept>, String> {
    let variable = |name: &str| settings.variable(name).or(settings.variable(&name.to_ascii_lowercase()));
    let name = if target.scheme_str() == Some("https") { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let Some(url) = variable(name).filter(|_| !is_exempt(target, variable("NO_PROXY").unwrap_or_default())) else {
        return Ok(None);
    };
    // With one of these unescaped in it, a part of the password would be taken for the host.
    let authority = url.split_once("://").map_or(url, |(_, rest)| rest);
    let is_ambiguous = authority.rsplit_once('@').is_some_and(|(user, _)| user.contains(['/', '?', '#', '@']));
    match Matcher::builder().all(url).build_lossy().intercept(target) {
        Some(proxy) if !is_ambiguous && matches!(proxy.uri().scheme_str(), Some("http" | "https")) => Ok(Some(proxy)),
        _ => Err(format!("{name} must be an http or https URL, with any user and password percent-encoded")),
    }
}

fn is_exempt(target: &Uri, no_proxy: &str) -> bool {
    // The matcher applies `*` only to names, and does not know ports.
    no_proxy.split(',').map(str::trim).any(|it| it == "*" || target.authority().is_some_and(|own| own.as_str() == it))
        || Matcher::builder().all("any").no(format!("{LOCAL},{no_proxy}")).build_lossy().intercept(target).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(variables: &str, target: &str) -> Result<Option<String>, String> {
        Ok(choose(&Settings::of(variables), &target.parse().unwrap())?.map(|it| it.uri().to_string()))
    }

    #[test]
    fn local_and_exempt_hosts_have_no_proxy() {
        let variables = "HTTP_PROXY=u:p@plain:1 https_proxy=https://secure NO_PROXY=.corp,10.0.0.0/8,store:9";
        assert_eq!(chosen(variables, "http://store"), Ok(Some("http://plain:1/".into())));
        assert_eq!(chosen(variables, "https://store"), Ok(Some("https://secure/".into())));
        for host in ["a.corp", "10.1.2.3", "store:9", "localhost:1", "[::1]", "169.254.1.1", "[fd00:ec2::1]"] {
            assert_eq!(chosen(variables, &format!("http://{host}")), Ok(None), "{host}");
        }
        assert_eq!(chosen("HTTP_PROXY=socks5://p no_proxy=*", "http://10.1.2.3"), Ok(None));
    }

    #[test]
    fn an_invalid_proxy_is_neither_bypassed_nor_repeated() {
        for url in ["socks5://u:secret@p", "ftp://u:secret@p", "http://secret:1/2@p", "http://u:a@secret@p"] {
            assert!(!chosen(&format!("HTTP_PROXY={url}"), "http://store").unwrap_err().contains("secret"));
        }
    }
}
