//! The containerd that benchmarks compare with.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

/// A private containerd instance.
pub struct Containerd {
    process: Child,
    address: String,
}

impl Containerd {
    /// Starts it with its files in `directory`, and waits until it is ready.
    pub fn start(directory: &Path) -> Self {
        let address = directory.join("containerd.sock").display().to_string();
        let config = directory.join("containerd.toml");
        let text = format!(
            r#"version = 2
root = {:?}
state = {:?}
disabled_plugins = ["io.containerd.grpc.v1.cri"]
[grpc]
address = {address:?}
"#,
            directory.join("containerd-root"),
            directory.join("containerd-state")
        );
        fs::write(&config, text).expect("the directory is writable");
        let process = Command::new("containerd")
            .arg("-c")
            .arg(&config)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        let mut process = process.expect("containerd is not installed: run scripts/setup bench");
        let mut lines = BufReader::new(process.stderr.take().expect("stderr is piped")).lines();
        assert!(
            lines.by_ref().any(|line| line.is_ok_and(|line| line.contains("successfully booted"))),
            "containerd failed to start"
        );
        std::thread::spawn(move || lines.for_each(drop));
        Containerd { process, address }
    }

    /// Returns a `ctr` command for this instance.
    pub fn build_command(&self) -> Command {
        let mut command = Command::new("ctr");
        command.args(["-a", &self.address]);
        command
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.process.id().to_string()).status();
        let _ = self.process.wait();
    }
}
