//! `piecework kubeconfig`: issues a team member's token or a client certificate.
//!
//! The server's existing CA signs the certificate; this command never creates a CA.

use std::{
    io::Write,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use kube::config::Kubeconfig;
use piecework_apiserver::{SignInError, pki::Pki};
use piecework_fs::private;
use rustix::{
    fs::{FileType, Mode, Stat, fchmod, fstat},
    process::geteuid,
};

use crate::{
    cli::KubeconfigOptions,
    client::{
        kubeconfig::{ADMINISTRATOR, to_external_url},
        print_note, print_warning,
    },
    data_dir,
    host::default_node_name,
    team::{Login, client::sign_in},
};

/// Issues credentials and writes their kubeconfig.
///
/// # Errors
///
/// Fails if the caller has neither a team server nor a usable CA, if the server URL is unknown, or
/// if the kubeconfig cannot be written.
pub async fn execute(options: KubeconfigOptions) -> anyhow::Result<()> {
    let chosen = options.data_dir.clone().or_else(data_dir::ephemeral::find_enclosing_server);
    let wants_certificate = chosen.is_some() || options.user.is_some();
    let directory = chosen.map_or_else(data_dir::default_path, Ok)?;
    let pki = directory.join("pki");
    let has_ca = pki.join("pki/ca.crt").exists();
    if !wants_certificate {
        match sign_in().await {
            Ok(Some(login)) => return write_login(login, options),
            Ok(None) => {}
            Err(SignInError::Outsider { .. }) if has_ca => {}
            Err(error) => return Err(error.into()),
        }
    }
    if !has_ca {
        data_dir::check_contents(&directory)?;
        bail!(
            "no CA found in {}; pass an initialized server data directory with --data-dir",
            directory.display()
        );
    }
    let pki = Pki::open(&pki)?;
    let server = match options.server {
        Some(server) => server,
        None => to_external_url(&read_server_url(&directory.join("kubeconfig"))?),
    };
    let text = match &options.user {
        None => pki.generate_kubeconfig(&server, ADMINISTRATOR.0, ADMINISTRATOR.1),
        Some(user) => pki.generate_kubeconfig(
            &server,
            user,
            &options.groups.iter().map(String::as_str).collect::<Vec<_>>(),
        ),
    };
    print_privately(&text?)
}

fn write_login(mut login: Login, options: KubeconfigOptions) -> anyhow::Result<()> {
    let url = options.server.unwrap_or_else(|| to_external_url(&login.url));
    let authority = url.strip_prefix("https://").unwrap_or(&url);
    login.url = format!("https://{authority}");
    // The token must not end up in a script's log, or in a file that cannot be made private.
    let is_redirected = stat_stdout_file()
        .is_some_and(|file| file.st_size == 0 && file.st_uid == geteuid().as_raw());
    if options.print || is_redirected {
        print_privately(&format_yaml(&login.to_kubeconfig())?)?;
        if let Ok(address) = authority.parse::<SocketAddr>()
            && address.ip().is_loopback()
        {
            print_note(&format!(
                "To reach this loopback address from another host, run there: ssh -N -L \
                 {address}:{address} {}",
                default_node_name()
            ));
        }
    } else {
        let home = std::env::var_os("HOME").context("HOME is not set; use --print")?;
        let path = PathBuf::from(home).join(".kube/config");
        add_context(&path, login.to_kubeconfig())
            .with_context(|| format!("failed to update {}", path.display()))?;
        print_note("For another host, use `piecework kubeconfig --print`.");
        writeln!(std::io::stdout(), "{}", path.display())?;
    }
    let expiry = login.credentials.expires_at.strftime("%F %R UTC");
    print_note(&format!("The credentials expire at {expiry}."));
    if let Some(warning) = &login.credentials.warning {
        print_warning(warning);
    }
    Ok(())
}

/// Merges `addition` into the file at `path`, and keeps the file's current context.
fn add_context(path: &Path, mut addition: Kubeconfig) -> anyhow::Result<()> {
    // The file may be a symbolic link, which must stay one.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
        private::make_directory(directory)?;
    }
    let name = addition.current_context.take().unwrap_or_default();
    let mut merged = match private::read(&path)? {
        Some(text) => addition.merge(Kubeconfig::from_yaml(&text)?)?,
        None => addition,
    };
    merged.current_context.take_if(|current| current.is_empty());
    let is_current = *merged.current_context.get_or_insert_with(|| name.clone()) == name;
    private::write(&path, &format_yaml(&merged)?)?;
    print_note(&format!("Wrote the context {name} to {}.", path.display()));
    if !is_current {
        print_note(&format!("To select it, run: kubectl config use-context {name}"));
    }
    Ok(())
}

fn format_yaml(kubeconfig: &Kubeconfig) -> anyhow::Result<String> {
    Ok(serde_saphyr::to_string(&serde_json::to_value(kubeconfig)?)?)
}

/// Returns `None` unless standard output is a regular file.
fn stat_stdout_file() -> Option<Stat> {
    fstat(std::io::stdout())
        .ok()
        .filter(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile)
}

fn print_privately(text: &str) -> anyhow::Result<()> {
    if stat_stdout_file().is_some()
        && let Err(error) = fchmod(std::io::stdout(), Mode::RUSR | Mode::WUSR)
    {
        // Under `sudo -u`, the file belongs to another user.
        print_warning(&format!("cannot make the output private: {error}; run chmod 600"));
    }
    std::io::stdout().write_all(text.as_bytes()).context("failed to write to standard output")
}

/// Reads the server URL from a kubeconfig file.
fn read_server_url(path: &Path) -> anyhow::Result<String> {
    let config = Kubeconfig::read_from(path).with_context(|| {
        format!("failed to read {} (use --server to set the URL)", path.display())
    })?;
    let server = config.clusters.into_iter().filter_map(|cluster| cluster.cluster?.server).next();
    server.with_context(|| format!("{} has no server URL; use --server", path.display()))
}
