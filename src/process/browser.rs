//! Opens a link in the user's browser.

use std::{
    env,
    io::Write,
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
};

/// A shell that waits for a link and then starts the browser. It exits if this is dropped.
///
/// A rootless run creates it before entering its user namespace, where a browser would see itself
/// as root and refuse to start.
pub struct BrowserLauncher(Child);

impl BrowserLauncher {
    /// Prepares `$BROWSER`, or else `xdg-open` in a graphical session.
    pub fn spawn() -> Option<Self> {
        let get = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let display = get("DISPLAY").or(get("WAYLAND_DISPLAY"));
        let browsers = get("BROWSER").or(display.map(|_| "xdg-open".into()))?;
        let child = Command::new("/bin/sh")
            .args(["-c", &build_script(&browsers)])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C must not close the browser.
            .process_group(0)
            .spawn();
        child.ok().map(Self)
    }

    /// Opens `link` and returns whether that succeeded. It may block until the browser exits.
    pub fn open(mut self, link: &str) -> bool {
        let is_sent = self.0.stdin.take().is_some_and(|mut pipe| writeln!(pipe, "{link}").is_ok());
        self.0.wait().is_ok_and(|status| status.success()) && is_sent
    }
}

/// By convention, `$BROWSER` lists commands separated by colons, in which `%s` is the link.
fn build_script(browsers: &str) -> String {
    let commands = browsers.split(':').filter(|command| !command.is_empty()).map(|command| {
        let suffix = if command.contains("%s") { "" } else { " %s" };
        format!("{command}{suffix}").replace("'%s'", "%s").replace("%s", "\"$link\"")
    });
    format!("read -r link || exit; {}", Vec::from_iter(commands).join(" || "))
}
