//! A PostgreSQL server in a temporary directory.
#![allow(clippy::unwrap_used)]

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::{Pid, geteuid},
};
use tempfile::TempDir;

use crate::{Requirement, reserve_port};

/// A server that stops on drop, or when the thread that started it exits.
pub struct Postgres {
    address: String,
    port: u16,
    server: Option<Child>,
    directory: TempDir,
}

impl Postgres {
    /// What a test with a server needs.
    pub const REQUIREMENT: Requirement =
        Requirement::Tool("PostgreSQL (scripts/setup test)", || find_programs().is_some());
    /// The value for `PGPASSWORD`.
    pub const PASSWORD: &str = "test-password";

    /// Starts a server on loopback.
    pub fn start() -> Self {
        Self::start_at("127.0.0.1")
    }

    /// Starts a server at an IP address of the calling thread's network namespace.
    pub fn start_at(address: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
        let path = directory.path();
        fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
        fs::write(path.join("password"), Self::PASSWORD).unwrap();
        fs::set_permissions(path.join("password"), fs::Permissions::from_mode(0o644)).unwrap();
        let flags = "-D data -U test --pwfile password -E UTF8 --no-locale --no-sync";
        let output = build_command("initdb", path).args(flags.split(' ')).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        fs::write(path.join("data/pg_hba.conf"), "host all all all scram-sha-256\n").unwrap();
        let address = address.to_owned();
        let mut postgres = Self { address, port: reserve_port(), server: None, directory };
        postgres.resume();
        postgres
    }

    /// Returns the URL of a database, without the password.
    pub fn url(&self, database: &str) -> String {
        format!("postgresql://test@{}:{}/{database}?sslmode=disable", self.address, self.port)
    }

    /// Returns the TCP port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Restarts the server with a certificate and its key, both in PEM format.
    pub fn enable_tls(&mut self, certificate: &str, key: &str) {
        self.crash();
        let data = self.directory.path().join("data");
        fs::write(data.join("postgresql.auto.conf"), "ssl = on\n").unwrap();
        for (name, content) in [("server.crt", certificate), ("server.key", key)] {
            let path = data.join(name);
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            chown(&path, Some(data.metadata().unwrap().uid()), None).unwrap();
        }
        self.resume();
    }

    /// Creates an empty database, and returns its URL.
    pub fn create_database(&self, name: &str) -> String {
        Self::execute(&self.url("postgres"), &format!("CREATE DATABASE {name}"));
        self.url(name)
    }

    /// Runs SQL in the database at `url`, and asserts success.
    pub fn execute(url: &str, sql: &str) {
        let mut command = Command::new(find_programs().unwrap().join("psql"));
        let output = command.args(["-Xc", sql, url]).env("PGPASSWORD", Self::PASSWORD).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Stops the server without a checkpoint, as if it had crashed.
    pub fn crash(&mut self) {
        if let Some(mut server) = self.server.take() {
            kill(Pid::from_raw(server.id() as i32), Signal::SIGQUIT).unwrap();
            server.wait().unwrap();
        }
    }

    /// Starts the server again, and waits until it accepts connections.
    pub fn resume(&mut self) {
        let mut command = build_command("postgres", self.directory.path());
        command.args(["-D", "data", "-F", "-k", "", "-h", &self.address, "-p"]);
        let spawned = command.arg(self.port.to_string()).stderr(Stdio::piped()).spawn();
        let server = self.server.insert(spawned.unwrap());
        let mut lines = BufReader::new(server.stderr.take().unwrap()).lines().map_while(Result::ok);
        let mut log = String::new();
        while !log.contains("ready to accept connections") {
            log += &lines.next().unwrap_or_else(|| panic!("PostgreSQL has exited: {log}"));
        }
        thread::spawn(move || {
            lines.filter(|line| line.contains("ERROR")).for_each(|line| eprintln!("{line}"));
        });
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
    }
}

/// Returns the directory of Debian's server programs, which is not in `PATH`.
fn find_programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    versions.map(|entry| entry.path().join("bin")).filter(|bin| bin.join("initdb").exists()).max()
}

fn build_command(program: &str, directory: &Path) -> Command {
    let mut command = Command::new("setpriv");
    // PostgreSQL refuses to run as root.
    if geteuid().is_root() {
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
    }
    command.arg("--pdeathsig=QUIT").arg(find_programs().unwrap().join(program));
    command.current_dir(directory).stdin(Stdio::null());
    command
}
