//! The founding members of a cluster, as `--initial-cluster` lists them.
//!
//! The list matters only on the first start. Afterwards the membership comes from the WAL, regardless of the
//! flags.
//!
//! Source: v3.7.1 `client/pkg/types/urlsmap.go` (`NewURLsMap`), `server/config/config.go`
//! (`VerifyBootstrap`, `advertiseMatchesCluster`).

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::list;

use super::settings::Config;
use super::url::{Url, UrlError};

/// Names of members with their peer URLs, sorted.
pub type InitialCluster = BTreeMap<String, Vec<Url>>;

/// An invalid bootstrap configuration. Messages match etcd's where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// `--initial-cluster` contains an invalid URL.
    #[error("error setting up initial cluster: {0}")]
    Url(#[from] UrlError),
    /// The member's own name is not in `--initial-cluster`.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NotListed(String),
    /// `--initial-cluster` names a peer URL of this member that it does not advertise.
    #[error("--initial-cluster has {listed} but missing from --initial-advertise-peer-urls={own}")]
    NotAdvertised {
        /// The listed but unadvertised URLs, as `name=url`.
        listed: String,
        /// The advertised peer URLs.
        own: String,
    },
    /// The member advertises a peer URL that `--initial-cluster` does not name.
    #[error("--initial-advertise-peer-urls has {own} but missing from --initial-cluster={listed}")]
    NotInCluster {
        /// The advertised URLs that `--initial-cluster` lacks.
        own: String,
        /// The value of `--initial-cluster`.
        listed: String,
    },
    /// Two members share a peer URL in `--initial-cluster`.
    #[error("initial cluster {0} has duplicate url")]
    Duplicate(String),
}

/// Parses a list such as `a=http://h1:2380,b=http://h2:2380`. Names may repeat. See [`list::items`] for the
/// handling of quotes and whitespace.
///
/// # Errors
/// An entry has an invalid peer URL.
pub fn parse_initial_cluster(text: &str) -> Result<InitialCluster, UrlError> {
    let mut cluster = InitialCluster::new();
    for part in list::items(text) {
        let (name, url) = part.split_once('=').unwrap_or((part, ""));
        cluster
            .entry(list::trim_quotes_and_whitespace(name).to_owned())
            .or_default()
            .push(Url::parse_member(list::trim_quotes_and_whitespace(url))?);
    }
    for urls in cluster.values_mut() {
        urls.sort_by_cached_key(Url::to_string);
    }
    Ok(cluster)
}

/// Formats the initial cluster as sorted `name=url` entries, for logs and errors.
#[must_use]
pub fn format_initial_cluster(cluster: &InitialCluster) -> String {
    let mut parts: Vec<String> = cluster
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    parts.sort();
    parts.join(",")
}

impl Config {
    /// Validates and returns the founding members. Call this only if there is no WAL.
    ///
    /// URLs are compared as text. `founding_members` of the runtime resolves their hosts first.
    ///
    /// # Errors
    /// The flags contradict each other.
    pub fn validated_founding_members(&self) -> Result<InitialCluster, BootstrapError> {
        let cluster = parse_initial_cluster(&self.initial_cluster)?;
        let listed = cluster
            .get(&self.name)
            .ok_or_else(|| BootstrapError::NotListed(self.name.clone()))?;
        // A joining member gets its URLs from the running cluster.
        if self.initial_cluster_state != "existing" {
            self.check_advertised_urls_match(listed)?;
        }
        let mut seen = BTreeSet::new();
        if !cluster
            .values()
            .flatten()
            .all(|url| seen.insert(url.to_string()))
        {
            return Err(BootstrapError::Duplicate(format_initial_cluster(&cluster)));
        }
        Ok(cluster)
    }

    fn check_advertised_urls_match(&self, listed: &[Url]) -> Result<(), BootstrapError> {
        let own = &self.initial_advertise_peer_urls;
        let texts =
            |urls: &[Url]| -> BTreeSet<String> { urls.iter().map(Url::to_string).collect() };
        let (listed_texts, own_texts) = (texts(listed), texts(own));
        if listed_texts == own_texts {
            return Ok(());
        }
        let join = |texts: Vec<String>| texts.join(",");
        let missing: Vec<_> = listed_texts
            .difference(&own_texts)
            .map(|url| format!("{}={url}", self.name))
            .collect();
        if !missing.is_empty() {
            return Err(BootstrapError::NotAdvertised {
                listed: join(missing),
                own: join(own_texts.into_iter().collect()),
            });
        }
        Err(BootstrapError::NotInCluster {
            own: join(own_texts.difference(&listed_texts).cloned().collect()),
            listed: self.initial_cluster.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Url, format_initial_cluster, parse_initial_cluster};
    use crate::Config;

    fn bootstrap_config(name: &str, cluster: &str, advertised: &str) -> Config {
        let mut config = Config::defaults();
        config.name = name.to_owned();
        config.initial_cluster = cluster.to_owned();
        config.initial_advertise_peer_urls = Url::parse_list(advertised).expect("peer URLs");
        config
    }

    fn assert_bootstrap_error(name: &str, cluster: &str, advertised: &str, text: &str) {
        let error = bootstrap_config(name, cluster, advertised)
            .validated_founding_members()
            .unwrap_err();
        assert_eq!(error.to_string(), text);
    }

    #[test]
    fn initial_cluster_is_normalized_and_sorted() {
        for list in [
            "b=http://h:2,,a=http://h:3,a=http://h:1",
            "\"b=http://h:2\", \"a=http://h:3\", 'a=http://h:1',",
            "a=\"http://h:1\",a=\"http://h:3\",b=\"http://h:2\"",
            "a = http://h:1/,\n  a = HTTP://h:3,\n  b = http://h:2\n",
        ] {
            let cluster =
                parse_initial_cluster(list).unwrap_or_else(|error| panic!("{list}: {error}"));
            let text = format_initial_cluster(&cluster);
            assert_eq!(text, "a=http://h:1,a=http://h:3,b=http://h:2", "{list}");
        }
    }

    #[test]
    fn invalid_peer_urls_in_initial_cluster_are_rejected() {
        for (list, text) in [
            (
                "a=http://127.0.0.1:1,b=http://10.0.0. 2:1",
                "error setting up initial cluster: parse \"http://10.0.0. 2:1\": invalid character \" \" in \
                 host name",
            ),
            (
                "a=http://127.0.0.1:1,b=http://:1",
                "error setting up initial cluster: unexpected empty host (http://:1)",
            ),
            (
                "a=http://127.0.0.1:1;b=http://127.0.0.1:2",
                "error setting up initial cluster: parse \"http://127.0.0.1:1;b=http://127.0.0.1:2\": \
                 invalid port \":1;b=http:\" after host",
            ),
        ] {
            assert_bootstrap_error("a", list, "http://127.0.0.1:1", text);
        }
    }

    #[test]
    fn single_member_initial_cluster_is_accepted() {
        let members = bootstrap_config("a", "a=http://127.0.0.1:1", "http://127.0.0.1:1")
            .validated_founding_members();
        assert_eq!(members.expect("one member").len(), 1);
    }

    #[test]
    fn inconsistent_bootstrap_flags_get_etcd_errors() {
        let url = "http://127.0.0.1:1";
        assert_bootstrap_error(
            "b",
            "a=http://127.0.0.1:1",
            url,
            "couldn't find local name \"b\" in the initial cluster configuration",
        );
        assert_bootstrap_error(
            "a",
            "a=http://127.0.0.1:2",
            url,
            "--initial-cluster has a=http://127.0.0.1:2 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:1",
        );
        assert_bootstrap_error(
            "a",
            "a=http://127.0.0.1:1",
            "http://127.0.0.1:1,http://127.0.0.1:2",
            "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from \
             --initial-cluster=a=http://127.0.0.1:1",
        );
        assert_bootstrap_error(
            "a",
            "a=http://127.0.0.1:1,b=http://127.0.0.1:1",
            url,
            "initial cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 has duplicate url",
        );
        assert_bootstrap_error(
            "a",
            "a=127.0.0.1:1",
            url,
            "error setting up initial cluster: parse \"127.0.0.1:1\": first path segment in URL \
             cannot contain colon",
        );
    }

    #[test]
    fn multi_member_initial_cluster_is_accepted() {
        let list = "a=http://127.0.0.1:1,b=http://127.0.0.1:2,b=http://127.0.0.1:3";
        let members =
            bootstrap_config("a", list, "http://127.0.0.1:1").validated_founding_members();
        let members = members.expect("two members");
        assert_eq!(members.values().map(Vec::len).collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn joining_member_skips_the_advertised_url_check() {
        let mut config = bootstrap_config("a", "a=http://127.0.0.1:1", "http://127.0.0.1:9");
        config.initial_cluster_state = "existing".to_owned();
        assert!(config.validated_founding_members().is_ok());
    }
}
