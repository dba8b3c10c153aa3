//! The systemd user unit that keeps a personal server across logouts and reboots.

use std::{
    env, fs,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};
use nix::unistd::geteuid;
use piecework_accounts::Account;
use piecework_content::Digest;

use super::{LOG_FILE, launch::ARGUMENTS, record};

/// Writes and enables the unit, and lets the user's services run without a login.
///
/// # Errors
///
/// Fails if the host does not run systemd, or if systemd refuses.
pub fn install(data_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        has_systemd(),
        "--install needs systemd, which this host does not run; run {} at boot instead",
        super::format_command("--start", data_dir)
    );
    if !is_lingering() {
        let uid = geteuid();
        run(Command::new("loginctl").args(["enable-linger", &uid.to_string()])).with_context(
            || {
                format!(
                    "ask an administrator to run `loginctl enable-linger {uid}`, then repeat this"
                )
            },
        )?;
    }
    let directory = find_unit_directory()?;
    let name = format_name(data_dir);
    let text = render(&env::current_exe()?, data_dir)?;
    fs::create_dir_all(&directory)
        .and_then(|()| fs::write(directory.join(&name), text))
        .with_context(|| format!("failed to write {name} to {}", directory.display()))?;
    run(build_systemctl().args(["--user", "enable", &name])).map(drop)
}

/// Returns whether systemd runs, and would find a unit. It looks in the account's own home.
pub(super) fn is_possible() -> bool {
    let account = Account::find_by_uid(geteuid().as_raw()).ok().flatten();
    let directory = find_unit_directory().unwrap_or_default();
    has_systemd()
        && account.is_some_and(|account| {
            directory == Path::new(&account.home).join(".config/systemd/user")
        })
}

/// Returns whether an enabled unit starts this program for the directory.
pub(super) fn is_installed(data_dir: &Path) -> bool {
    let command =
        env::current_exe().ok().and_then(|path| format_command_line(&path, data_dir).ok());
    read_enabled(data_dir).zip(command).is_some_and(|(unit, command)| unit.contains(&command))
}

/// Returns the text of the directory's unit, if systemd runs and it is enabled.
pub(super) fn read_enabled(data_dir: &Path) -> Option<String> {
    let link = find_unit_directory().ok()?.join("default.target.wants").join(format_name(data_dir));
    fs::read_to_string(link).ok().filter(|_| has_systemd())
}

/// Blocks until the server is ready. A mere start would do nothing if systemd has not yet noticed
/// the last exit.
pub(super) fn restart(data_dir: &Path) -> anyhow::Result<()> {
    run(build_systemctl().args(["--user", "restart", &format_name(data_dir)])).map(drop)
}

/// Returns whether systemd has started this process.
pub fn is_service() -> bool {
    env::var_os("NOTIFY_SOCKET").is_some()
}

/// Tells systemd, if it has started this process, that the server is ready.
pub fn notify_ready() {
    if let Some(path) = env::var_os("NOTIFY_SOCKET") {
        let _ = UnixDatagram::unbound().and_then(|socket| socket.send_to(b"READY=1", path));
    }
}

/// Returns the name of the unit, which differs for each data directory.
pub fn format_name(data_dir: &Path) -> String {
    let hash = Digest::of(data_dir.as_os_str().as_encoded_bytes()).hex();
    format!("piecework-personal-{hash:.8}.service")
}

fn render(program: &Path, data_dir: &Path) -> anyhow::Result<String> {
    let system = piecework_fs::is_network_directory(data_dir).then(rustix::system::uname);
    Ok(format!(
        include_str!("personal.service"),
        host =
            system.as_ref().map(|system| system.nodename().to_string_lossy()).unwrap_or_default(),
        command = format_command_line(program, data_dir)?,
        record = escape(&data_dir.join(record::FILE))?,
        log = escape(&data_dir.join(LOG_FILE))?,
    ))
}

fn format_command_line(program: &Path, data_dir: &Path) -> anyhow::Result<String> {
    Ok(format!("\"{}\" {} \"{}\"", escape(program)?, ARGUMENTS.join(" "), escape(data_dir)?))
}

/// Rejects the characters whose escapes differ between the settings of a unit.
fn escape(path: &Path) -> anyhow::Result<String> {
    let text = path.to_str().filter(|text| !text.contains(['"', '\\', '$', '\n']));
    let text = text.with_context(|| format!("a systemd unit cannot name {path:?}; move it"))?;
    Ok(text.replace('%', "%%"))
}

fn find_unit_directory() -> anyhow::Result<PathBuf> {
    let read = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let config = read("XDG_CONFIG_HOME").or_else(|| Some(read("HOME")?.join(".config")));
    Ok(config.context("neither XDG_CONFIG_HOME nor HOME is set")?.join("systemd/user"))
}

pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Returns whether the user's services run while the user is not logged in.
pub(super) fn is_lingering() -> bool {
    let account = Account::find_by_uid(geteuid().as_raw()).ok().flatten();
    account.is_some_and(|account| Path::new("/var/lib/systemd/linger").join(account.name).exists())
}

pub(super) fn build_systemctl() -> Command {
    let mut command = Command::new("systemctl");
    // Under cron or `su`, the variable is missing or names another user's directory.
    command.env("XDG_RUNTIME_DIR", format!("/run/user/{}", geteuid()));
    command.env_remove("DBUS_SESSION_BUS_ADDRESS");
    command
}

/// Returns the standard output of a command that must succeed.
pub(super) fn run(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} failed: {}", error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
