//! The part of the command line that names stores.
//!
//! In: what was typed. Out: which store, and how to reach it. Never: an open store (that is `store`).

use std::path::PathBuf;

use clap::{Args, Subcommand};
use piecework_api::quantity::Quantity;
use piecework_apiserver::STORE_LIMIT_BYTES;

#[derive(Debug, Clone, Args)]
pub struct StoreOptions {
    /// Where objects are stored: `embedded`, or `etcd=https://A[,https://B...]` (http only on loopback). Several servers may share one
    /// etcd.
    #[arg(long, value_name = "STORE", default_value = "embedded", value_parser = parse_store)]
    pub store: StoreChoice,
    /// Size of all objects, such as 512Mi or 4Gi, from which on new ones are refused. They lie in the server's memory.
    #[arg(long, value_name = "QUANTITY", default_value_t = STORE_LIMIT_BYTES, value_parser = parse_limit)]
    pub store_limit: usize,
    /// Memory of the server from which on new objects are refused [default: half of the machine's, or of its cgroup's].
    #[arg(long, value_name = "QUANTITY", value_parser = parse_limit)]
    pub memory_limit: Option<usize>,
    #[command(flatten)]
    pub etcd: EtcdFlags,
}

#[derive(Debug, Clone, Default, Args)]
pub struct EtcdFlags {
    /// Certificate (PEM) of the authority that signed etcd's certificates.
    #[arg(long, value_name = "FILE")]
    pub etcd_ca: Option<PathBuf>,
    /// Client certificate (PEM) for etcd.
    #[arg(long, value_name = "FILE", requires = "etcd_key")]
    pub etcd_cert: Option<PathBuf>,
    /// Private key (PEM) of that certificate.
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    pub etcd_key: Option<PathBuf>,
    /// Where this cluster's keys begin in etcd.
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
    /// Copy all state into an empty store of another engine, and verify it. No server may run on either.
    Copy(CopyOptions),
    /// Write a server's embedded store and its authority into one new file; the server may run.
    Backup(BackupOptions),
    /// Make a new data directory from a backup.
    Restore(RestoreOptions),
}

#[derive(Debug, Clone, Args)]
pub struct CopyOptions {
    /// `embedded:DIR` (a data directory), or `etcd=URL[,URL...]`.
    #[arg(long, value_name = "STORE", value_parser = parse_place)]
    pub from: StorePlace,
    /// The same; must be empty.
    #[arg(long, value_name = "STORE", value_parser = parse_place)]
    pub to: StorePlace,
    #[command(flatten)]
    pub etcd: EtcdFlags,
}

#[derive(Debug, Clone, Args)]
pub struct BackupOptions {
    /// The new file.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Data directory of the server [default: as for `server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct RestoreOptions {
    /// The backup.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The new data directory [default: as for `server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

/// One end of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorePlace {
    Embedded(PathBuf),
    Etcd(Vec<String>),
}

impl std::fmt::Display for StorePlace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StorePlace::Embedded(directory) => write!(f, "embedded:{}", directory.display()),
            StorePlace::Etcd(members) => write!(f, "etcd={}", members.join(",")),
        }
    }
}

fn parse_place(text: &str) -> Result<StorePlace, String> {
    match text.strip_prefix("embedded:") {
        Some(directory) if !directory.is_empty() => Ok(StorePlace::Embedded(directory.into())),
        _ => etcd_members(text).map(StorePlace::Etcd).map_err(|_| "expected embedded:DIR or etcd=URL[,URL...]".into()),
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreChoice {
    Embedded,
    /// Members' addresses.
    Etcd(Vec<String>),
}

fn parse_store(text: &str) -> Result<StoreChoice, String> {
    match text {
        "embedded" => Ok(StoreChoice::Embedded),
        _ => etcd_members(text).map(StoreChoice::Etcd),
    }
}

fn parse_limit(text: &str) -> Result<usize, String> {
    let bytes = Quantity::parse(text).ok().and_then(|quantity| usize::try_from(quantity.value()).ok());
    bytes.filter(|bytes| *bytes >= 1 << 20).ok_or_else(|| "expected a size of 1Mi or more, such as 512Mi or 4Gi".into())
}

/// `etcd=URL[,URL...]`.
fn etcd_members(text: &str) -> Result<Vec<String>, String> {
    let Some(list) = text.strip_prefix("etcd=") else { return Err("expected embedded or etcd=URL[,URL...]".into()) };
    let members: Vec<String> = list.split(',').map(|url| url.trim().trim_end_matches('/').to_owned()).collect();
    match members.iter().find(|url| !url.starts_with("https://") && !url.starts_with("http://")) {
        Some(url) => Err(format!("{url:?} is not an address like https://10.0.0.1:2379")),
        None => Ok(members),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits() {
        assert_eq!(["1Mi", "4Gi", "2000000"].map(parse_limit), [Ok(1 << 20), Ok(4 << 30), Ok(2_000_000)]);
        for text in ["", "0", "-1Gi", "512m", "512", "1GiB"] {
            assert!(parse_limit(text).is_err(), "{text}");
        }
    }

    #[test]
    fn stores() {
        assert_eq!(parse_store("embedded"), Ok(StoreChoice::Embedded));
        let members = vec!["https://a:1".to_owned(), "https://b:2".to_owned()];
        assert_eq!(parse_store("etcd=https://a:1,https://b:2/"), Ok(StoreChoice::Etcd(members)));
        for text in ["etcd", "etcd=", "etcd=a:1", "sqlite", "etcd=https://a:1,"] {
            assert!(parse_store(text).is_err(), "{text}");
        }
    }
}
