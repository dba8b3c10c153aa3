//! `piecework token create`: creates a bootstrap token for joining a node.
//!
//! Prints the token to stdout and the join command to stderr.

use std::{
    fs::File,
    io::{Read, Write, stderr},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use piecework_api::bootstrap_token::{self, ID_LENGTH, NAMESPACE, SECRET_LENGTH, Token};
use piecework_client::{
    Api,
    clock::{Clock, SystemClock},
};

use crate::{
    cli::{TokenCommand, TokenOptions},
    client::{
        interactive,
        kubeconfig::{convert_kubeconfig, load_config, read_kubeconfig, to_external_url},
        print_warning,
    },
    data_dir,
};

const ALPHABET: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";

/// Runs a token subcommand.
///
/// # Errors
///
/// Fails if a flag or the kubeconfig is invalid, or if the token cannot be created or printed.
pub async fn execute(options: TokenOptions) -> anyhow::Result<()> {
    let TokenCommand::Create(options) = options.command;
    if let Some(group) = options.groups.iter().find(|group| !bootstrap_token::is_valid_group(group))
    {
        bail!(
            "--group {group}: expected system:bootstrappers:NAME, where NAME contains only a-z, \
             0-9, ':' and '-'"
        );
    }
    let config = match (options.kubeconfig, options.context, options.data_dir) {
        (.., Some(directory)) => load_from_directory(&directory).await,
        (None, None, None) => find_config(None).await,
        (file, context, None) => {
            convert_kubeconfig(read_kubeconfig(file.as_deref(), context.as_deref())?).await
        }
    };
    let config = config.context("failed to load a kubeconfig; pass --data-dir or --kubeconfig")?;
    let url = config.cluster_url.to_string();
    let pin = format_pin_flags(config.root_cert.as_deref().unwrap_or_default())?;
    let client = interactive::connect(config)?;
    let token = issue(client, options.ttl, &options.groups, &options.description).await?;
    writeln!(std::io::stdout(), "{}.{}", token.id, token.secret)
        .context("failed to write the token to standard output")?;
    let url = to_external_url(url.trim_end_matches('/'));
    let _ = writeln!(
        stderr(),
        "to join a node, run: piecework agent --server {url} --token-file FILE{pin}"
    );
    if ["://127.", "://localhost", "://[::1]"].iter().any(|loopback| url.contains(loopback)) {
        print_warning(&format!(
            "other hosts cannot reach {url}; start the server with --listen ADDRESS:6443, using an \
             external address of this host"
        ));
    }
    Ok(())
}

/// Loads `$KUBECONFIG`, or else the administrator's kubeconfig in `data_dir`.
pub(super) async fn find_config(data_dir: Option<PathBuf>) -> anyhow::Result<kube::Config> {
    match std::env::var_os("KUBECONFIG").is_some_and(|value| !value.is_empty()) {
        true => convert_kubeconfig(read_kubeconfig(None, None)?).await,
        false => load_from_directory(&data_dir.map_or_else(data_dir::default_path, Ok)?).await,
    }
}

async fn load_from_directory(data_dir: &Path) -> anyhow::Result<kube::Config> {
    data_dir::check(data_dir)?;
    load_config(&data_dir.join("kubeconfig")).await
}

/// Creates a token, which never expires if `ttl` is zero.
pub(super) async fn issue(
    client: kube::Client,
    ttl: Duration,
    groups: &[String],
    description: &str,
) -> anyhow::Result<Token> {
    let ttl = SignedDuration::try_from(ttl).context("--ttl")?;
    let expires = if ttl.is_zero() {
        None
    } else {
        Some(SystemClock.now().checked_add(ttl).context("--ttl")?)
    };
    let token = Token {
        id: generate_random_string(ID_LENGTH)?,
        secret: generate_random_string(SECRET_LENGTH)?,
    };
    let secret = bootstrap_token::build_secret(&token, expires, groups, description);
    let secret: Secret = piecework_codec::from_value(&secret)?;
    let secrets: Api<Secret> = Api::namespaced(client, NAMESPACE);
    secrets.create(&PostParams::default(), &secret).await.context("failed to create the token")?;
    Ok(token)
}

/// Formats a `--ca-cert-hash` flag for each DER-encoded CA, because any of them may have signed the
/// server's certificate.
fn format_pin_flags(cas: &[Vec<u8>]) -> anyhow::Result<String> {
    let flags = cas.iter().map(|der| {
        piecework_join::trust::compute_pin(der).map(|hash| format!(" --ca-cert-hash {hash}"))
    });
    flags
        .collect::<Result<String, _>>()
        .map_err(anyhow::Error::msg)
        .context("failed to read the CA bundle of the kubeconfig")
}

/// Returns `length` uniformly random characters from `/dev/urandom`.
pub(super) fn generate_random_string(length: usize) -> anyhow::Result<String> {
    let mut text = String::new();
    let mut source = File::open("/dev/urandom").context("failed to open /dev/urandom")?;
    let mut byte = [0_u8];
    // Reject bytes beyond the last multiple of the alphabet size to avoid modulo bias.
    let unbiased_limit = u8::MAX - u8::MAX % ALPHABET.len() as u8;
    while text.len() < length {
        if source.read(&mut byte).context("failed to read /dev/urandom")? == 0 {
            bail!("unexpected end of /dev/urandom");
        }
        if byte[0] < unbiased_limit {
            text.push(char::from(ALPHABET[usize::from(byte[0]) % ALPHABET.len()]));
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_ca_is_pinned() {
        let cas = ["a", "b"].map(|name| {
            rcgen::generate_simple_self_signed([name.to_owned()]).unwrap().cert.der().to_vec()
        });
        let flags = format_pin_flags(&cas).unwrap();
        assert!(
            cas.iter().all(|der| flags.contains(&piecework_join::trust::compute_pin(der).unwrap())),
            "{flags}"
        );
        assert!(format_pin_flags(&[vec![0]]).is_err());
    }

    #[test]
    fn generates_valid_distinct_tokens() {
        let generate = || {
            format!(
                "{}.{}",
                generate_random_string(ID_LENGTH).unwrap(),
                generate_random_string(SECRET_LENGTH).unwrap()
            )
        };
        let first = generate();
        let second = generate();
        assert!(
            Token::parse(&first).is_some() && Token::parse(&second).is_some() && first != second,
            "{first} {second}"
        );
    }
}
