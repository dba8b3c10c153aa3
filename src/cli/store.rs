//! Store flags and the `piecework store` subcommands.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use piecework_api::{InvalidValue, quantity::Quantity};
use piecework_apiserver::STORE_LIMIT_BYTES;

#[derive(Debug, Clone, Args)]
pub struct StoreOptions {
    /// Storage backend: `embedded`, or `etcd=URL[,URL...]` to share one etcd between several
    /// servers. URLs must use https, except on loopback.
    #[arg(long, value_name = "STORE", default_value = "embedded", value_parser = parse_store)]
    pub store: StoreChoice,
    /// Reject new objects when the total size of stored objects reaches this limit, such as 512Mi
    /// or 4Gi. All objects are kept in memory.
    #[arg(
        long,
        value_name = "SIZE",
        default_value_t = STORE_LIMIT_BYTES,
        value_parser = parse_limit
    )]
    pub store_limit: usize,
    /// Reject new objects when the server's memory usage reaches this limit [default: half of the
    /// host's memory or cgroup limit].
    #[arg(long, value_name = "SIZE", value_parser = parse_limit)]
    pub memory_limit: Option<usize>,
    /// Keep images, uploads and collected files in s3://BUCKET/PREFIX, with the credentials in the
    /// AWS_* variables. Servers on etcd store none without it [default: the data directory].
    #[arg(long, value_name = "URL", value_parser = parse_bucket)]
    pub content_store: Option<String>,
    /// Keep the Job history in PostgreSQL, at postgresql://USER@HOST/DATABASE with the password in
    /// PGPASSWORD. Several servers on etcd need it [default: the data directory].
    #[arg(long, value_name = "URL", requires = "content_store")]
    pub history_database: Option<String>,
    /// Space for the images, uploads and collected files of each namespace. Team members have a
    /// storage budget instead.
    #[arg(long, value_name = "SIZE", default_value = "100Gi", value_parser = parse_limit)]
    pub content_quota: usize,
    #[command(flatten)]
    pub etcd: EtcdFlags,
}

#[derive(Debug, Clone, Default, Args)]
pub struct EtcdFlags {
    /// CA certificate for verifying etcd, in PEM format.
    #[arg(long, value_name = "FILE")]
    pub etcd_ca: Option<PathBuf>,
    /// Client certificate for etcd, in PEM format.
    #[arg(long, value_name = "FILE", requires = "etcd_key")]
    pub etcd_cert: Option<PathBuf>,
    /// Private key for --etcd-cert, in PEM format.
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    pub etcd_key: Option<PathBuf>,
    /// Prefix for this cluster's keys in etcd.
    #[arg(long, value_name = "PREFIX", default_value = piecework_store::etcd::DEFAULT_PREFIX)]
    pub etcd_prefix: String,
}

#[derive(Debug, Clone, Args)]
pub struct StoreToolOptions {
    #[command(subcommand)]
    pub command: StoreCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum StoreCommand {
    /// Copy all data to an empty store and verify the copy. Stop all servers that use either store
    /// first.
    #[command(after_help = super::help::examples::STORE_COPY)]
    Copy(CopyOptions),
    /// Copy the Job history of a data directory to an empty PostgreSQL database, and its large
    /// output to a bucket. Stop the server first.
    #[command(after_help = super::help::examples::STORE_COPY_HISTORY)]
    CopyHistory(CopyHistoryOptions),
    /// Back up the store, the CA, the Job history, the content store and the files of claims to a
    /// file. Servers can keep running.
    #[command(after_help = super::help::examples::STORE_BACKUP)]
    Backup(BackupOptions),
    /// Restore a backup into a new data directory.
    #[command(after_help = super::help::examples::STORE_RESTORE)]
    Restore(RestoreOptions),
}

#[derive(Debug, Clone, Args)]
pub struct CopyOptions {
    /// Source store: `embedded:DIR` for a data directory, or `etcd=URL[,URL...]`.
    #[arg(long, value_name = "STORE", value_parser = parse_location)]
    pub from: StoreLocation,
    /// Destination store, in the same format as --from; must be empty.
    #[arg(long, value_name = "STORE", value_parser = parse_location)]
    pub to: StoreLocation,
    #[command(flatten)]
    pub etcd: EtcdFlags,
}

#[derive(Debug, Clone, Args)]
pub struct CopyHistoryOptions {
    /// The server's data directory [default: same as `piecework server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Destination: postgresql://USER@HOST/DATABASE, with the password in PGPASSWORD.
    #[arg(long, value_name = "URL")]
    pub history_database: String,
    /// Destination of large output: the servers' s3://BUCKET/PREFIX.
    #[arg(long, value_name = "URL", value_parser = parse_bucket)]
    pub content_store: String,
}

#[derive(Debug, Clone, Args)]
pub struct BackupOptions {
    /// Backup file to create.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The server's data directory [default: same as `piecework server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The server's store: `embedded`, or `etcd=URL[,URL...]`.
    #[arg(long, value_name = "STORE", default_value = "embedded", value_parser = parse_store)]
    pub store: StoreChoice,
    /// The server's history in PostgreSQL, if it has one.
    #[arg(long, value_name = "URL")]
    pub history_database: Option<String>,
    #[command(flatten)]
    pub etcd: EtcdFlags,
}

#[derive(Debug, Clone, Args)]
pub struct RestoreOptions {
    /// Backup file to restore.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Data directory to restore into [default: same as `piecework server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

/// The source or destination of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreLocation {
    /// The embedded store in this data directory.
    Embedded(PathBuf),
    /// An etcd cluster with these endpoint URLs.
    Etcd(Vec<String>),
}

impl std::fmt::Display for StoreLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StoreLocation::Embedded(directory) => write!(f, "embedded:{}", directory.display()),
            StoreLocation::Etcd(endpoints) => write!(f, "etcd={}", endpoints.join(",")),
        }
    }
}

fn parse_location(text: &str) -> Result<StoreLocation, InvalidValue> {
    match text.strip_prefix("embedded:") {
        Some(url) if url.contains("://") => {
            Err(InvalidValue::new("embedded: takes a local path, not a URL"))
        }
        Some(directory) if !directory.is_empty() => Ok(StoreLocation::Embedded(directory.into())),
        _ => parse_etcd_endpoints(text)
            .map(StoreLocation::Etcd)
            .map_err(|_| InvalidValue::new("expected embedded:DIR or etcd=URL[,URL...]")),
    }
}

/// The backend selected with `--store`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreChoice {
    /// A SQLite store in the data directory.
    Embedded,
    /// An etcd cluster with these endpoint URLs.
    Etcd(Vec<String>),
}

fn parse_store(text: &str) -> Result<StoreChoice, InvalidValue> {
    match text {
        "embedded" => Ok(StoreChoice::Embedded),
        _ => parse_etcd_endpoints(text).map(StoreChoice::Etcd),
    }
}

fn parse_bucket(text: &str) -> Result<String, InvalidValue> {
    text.starts_with("s3://")
        .then(|| text.to_owned())
        .ok_or_else(|| InvalidValue::new("expected s3://BUCKET/PREFIX"))
}

pub(super) fn parse_limit(text: &str) -> Result<usize, InvalidValue> {
    let bytes =
        Quantity::parse(text).ok().and_then(|quantity| usize::try_from(quantity.value()).ok());
    bytes
        .filter(|bytes| *bytes >= 1 << 20)
        .ok_or_else(|| InvalidValue::new("expected a size of 1Mi or more, such as 512Mi or 4Gi"))
}

/// Parses `etcd=URL[,URL...]`.
fn parse_etcd_endpoints(text: &str) -> Result<Vec<String>, InvalidValue> {
    let Some(list) = text.strip_prefix("etcd=") else {
        return Err(InvalidValue::new("expected embedded or etcd=URL[,URL...]"));
    };
    let endpoints: Vec<String> =
        list.split(',').map(|url| url.trim().trim_end_matches('/').to_owned()).collect();
    match endpoints.iter().find(|url| !url.starts_with("https://") && !url.starts_with("http://")) {
        Some(url) => Err(InvalidValue::new(format!(
            "invalid endpoint {url:?}; expected a URL such as https://10.0.0.1:2379"
        ))),
        None => Ok(endpoints),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_size_limits() {
        assert_eq!(
            ["1Mi", "4Gi", "2000000"].map(parse_limit),
            [Ok(1 << 20), Ok(4 << 30), Ok(2_000_000)]
        );
        for text in ["", "0", "-1Gi", "512m", "512", "1GiB"] {
            assert!(parse_limit(text).is_err(), "{text}");
        }
    }

    #[test]
    fn parses_store_flag() {
        assert_eq!(parse_store("embedded"), Ok(StoreChoice::Embedded));
        let endpoints = vec!["https://a:1".to_owned(), "https://b:2".to_owned()];
        assert_eq!(parse_store("etcd=https://a:1,https://b:2/"), Ok(StoreChoice::Etcd(endpoints)));
        for text in ["etcd", "etcd=", "etcd=a:1", "sqlite", "etcd=https://a:1,"] {
            assert!(parse_store(text).is_err(), "{text}");
        }
    }
}
