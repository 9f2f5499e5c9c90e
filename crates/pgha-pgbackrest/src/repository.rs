//! Where backups are kept.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::options::Options;

const EXPECTED: &str = "expected a directory (/backup), a directory on another member \
    (NAME:/backup), s3://BUCKET/PATH, azure://CONTAINER/PATH or gs://BUCKET/PATH";

/// The location of backups and archived WAL, as configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repository {
    text: String,
    /// The member that hosts the directory. `None` if every member accesses the repository
    /// directly.
    pub member: Option<String>,
    options: Vec<(&'static str, String)>,
}

impl Repository {
    /// The path, if the repository is a local directory.
    pub fn directory(&self) -> Option<&str> {
        let path = self.text.starts_with('/');
        path.then_some(self.text.as_str())
    }

    /// The options that its URL gives.
    pub fn options(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.options
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
    }

    /// Adds the options by which pgBackRest finds it. The URL overrides the user's options, which
    /// override its defaults.
    pub(crate) fn add_options(&self, options: &mut Options) {
        options.extend(
            self.options()
                .map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        if self.text.starts_with("s3://") {
            let region = options
                .entry("repo1-s3-region".to_owned())
                .or_insert_with(|| "us-east-1".to_owned());
            let endpoint = format!("s3.{region}.amazonaws.com");
            options
                .entry("repo1-s3-endpoint".to_owned())
                .or_insert(endpoint);
        }
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Repository {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains(char::is_control) {
            return Err(EXPECTED.to_owned());
        }
        let (member, options) = match text.split_once("://") {
            Some((scheme, rest)) => (None, parse_object_store(scheme, rest)?),
            None => directory(text)?,
        };
        Ok(Self {
            text: text.to_owned(),
            member,
            options,
        })
    }
}

type RepoOptions = Vec<(&'static str, String)>;

fn directory(text: &str) -> Result<(Option<String>, RepoOptions), String> {
    let (member, path) = match text.split_once(':') {
        Some((member, path)) => (Some(member), path),
        None => (None, text),
    };
    let is_path = path.starts_with('/') && path.len() > 1 && !path.contains("//");
    if !is_path || member.is_some_and(|name| name.is_empty() || name.contains('/')) {
        return Err(EXPECTED.to_owned());
    }
    let path = path.trim_end_matches('/').to_owned();
    let options = vec![("repo1-type", "posix".to_owned()), ("repo1-path", path)];
    Ok((member.map(str::to_owned), options))
}

/// An object storage service.
struct ObjectStore {
    /// The URL scheme.
    scheme: &'static str,
    /// pgBackRest's repository type.
    kind: &'static str,
    bucket: &'static str,
    /// The accepted URL query parameters, and the option that each sets.
    query_options: &'static [(&'static str, &'static str)],
}

const OBJECT_STORES: [ObjectStore; 3] = [
    ObjectStore {
        scheme: "s3",
        kind: "s3",
        bucket: "repo1-s3-bucket",
        query_options: &[
            ("region", "repo1-s3-region"),
            ("endpoint", "repo1-s3-endpoint"),
            ("style", "repo1-s3-uri-style"),
        ],
    },
    ObjectStore {
        scheme: "azure",
        kind: "azure",
        bucket: "repo1-azure-container",
        query_options: &[
            ("account", "repo1-azure-account"),
            ("endpoint", "repo1-azure-endpoint"),
            ("style", "repo1-azure-uri-style"),
        ],
    },
    ObjectStore {
        scheme: "gs",
        kind: "gcs",
        bucket: "repo1-gcs-bucket",
        query_options: &[("endpoint", "repo1-gcs-endpoint")],
    },
];

fn parse_object_store(scheme: &str, text: &str) -> Result<RepoOptions, String> {
    let service = OBJECT_STORES
        .iter()
        .find(|service| service.scheme == scheme);
    let (place, query) = text.split_once('?').unwrap_or((text, ""));
    let (bucket, path) = place.split_once('/').unwrap_or((place, ""));
    let service = service.filter(|_| !bucket.is_empty()).ok_or(EXPECTED)?;
    let mut given = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let known = pair.split_once('=').filter(|(key, value)| {
            let mut keys = service.query_options.iter().map(|(known, _)| known);
            keys.any(|known| known == key) && !value.is_empty()
        });
        let Some((key, value)) = known else {
            let keys = service
                .query_options
                .iter()
                .map(|(known, _)| format!("{known}=..."));
            let keys: Vec<_> = keys.collect();
            return Err(format!(
                "invalid query parameter: expected {}",
                keys.join(", ")
            ));
        };
        given.entry(key).or_insert_with(|| value.to_owned());
    }
    let mut options = vec![
        ("repo1-type", service.kind.to_owned()),
        ("repo1-path", format!("/{}", path.trim_end_matches('/'))),
        (service.bucket, bucket.to_owned()),
    ];
    let more = service.query_options.iter();
    options.extend(more.filter_map(|(key, option)| Some((*option, given.remove(key)?))));
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> String {
        let repository: Repository = text.parse().expect("a repository");
        assert_eq!(repository.to_string(), text);
        let mut options = Options::new();
        repository.add_options(&mut options);
        let options = options
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        options.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn parses_repository_locations() {
        assert_eq!(
            options("/srv/backup/"),
            "repo1-path=/srv/backup repo1-type=posix"
        );
        let there: Repository = "n3:/srv/backup".parse().expect("a repository");
        assert_eq!(there.member.as_deref(), Some("n3"));
        assert_eq!(
            options("s3://shop/pg?region=eu-west-1"),
            "repo1-path=/pg repo1-s3-bucket=shop repo1-s3-endpoint=s3.eu-west-1.amazonaws.com \
             repo1-s3-region=eu-west-1 repo1-type=s3"
        );
        assert!(options("s3://shop?endpoint=minio:9000&style=path").contains("repo1-path=/ "));
        assert!(options("azure://shop/pg?account=a").contains("repo1-azure-account=a"));
        assert_eq!(
            options("gs://shop/pg"),
            "repo1-gcs-bucket=shop repo1-path=/pg repo1-type=gcs"
        );
    }

    #[test]
    fn error_lists_accepted_forms() {
        for text in [
            "",
            "/",
            "backup",
            "n3:backup",
            ":/backup",
            "ftp://x/y",
            "s3://",
            "/a\nb",
            "a/b:/c",
        ] {
            let why = text.parse::<Repository>().expect_err(text);
            assert!(why.contains("s3://BUCKET"), "{text:?}: {why}");
        }
        let why = "s3://shop?zone=a"
            .parse::<Repository>()
            .expect_err("unknown");
        assert!(why.contains("region=..., endpoint=..., style=..."), "{why}");
    }

    #[test]
    fn the_url_overrides_options_and_they_override_defaults() {
        let repository: Repository = "s3://new/db".parse().expect("a repository");
        let given = [("repo1-s3-bucket", "old"), ("repo1-s3-region", "eu-west-1")];
        let mut options =
            Options::from(given.map(|(name, value)| (name.to_owned(), value.to_owned())));
        repository.add_options(&mut options);
        assert_eq!(options["repo1-s3-bucket"], "new");
        assert_eq!(options["repo1-s3-endpoint"], "s3.eu-west-1.amazonaws.com");
    }
}
