//! Parses the URL of a PostgreSQL database, and logs in to its writable host (ADR 0070).
//!
//! tokio-postgres can try several hosts itself, but its timeout ends with the TCP handshake, which
//! the kernel completes even for a frozen server. It therefore gets one address at a time.

use std::{
    io,
    net::IpAddr,
    result,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use percent_encoding::percent_decode_str;
use piecework_telemetry::format_error_chain;
use tokio::{net::lookup_host, task::AbortHandle, time::timeout};
use tokio_postgres::{
    Client, Config,
    config::{Host, SslMode, TargetSessionAttrs},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{Error, Result, error::describe_postgres_error};

/// How long the login at one address may take, unless the URL has a `connect_timeout`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_PORT: u16 = 5432;

/// Why the login at one host failed.
#[derive(Debug, thiserror::Error)]
enum HostError {
    #[error(transparent)]
    Lookup(#[from] io::Error),
    #[error("{}", describe_postgres_error(.0))]
    Connect(#[from] tokio_postgres::Error),
    #[error("no response in {0:?}")]
    TimedOut(Duration),
}

/// The hosts of a database, and the settings for logging in to them.
pub(crate) struct Login {
    /// The settings for each host, in the order of the URL.
    hosts: Vec<Config>,
    /// The host of the last login. It is tried first, so that a frozen one costs time only once.
    preferred: AtomicUsize,
    timeout: Duration,
    tls: MakeRustlsConnect,
}

impl Login {
    /// See [`crate::SharedStorage::new`].
    pub(crate) fn new(url: &str, password: Option<&str>) -> Result<Self> {
        let (mut config, ca_file) = parse_url(url)?;
        if config.get_password().is_some() {
            let message = "other users can see a password in the URL; set PGPASSWORD instead";
            return Err(Error::Invalid(message.to_owned()));
        }
        if let Some(password) = password {
            config.password(password);
        }
        if config.get_ssl_mode() == SslMode::Prefer {
            let is_local = config.get_hosts().iter().all(is_loopback)
                && config.get_hostaddrs().iter().all(IpAddr::is_loopback);
            let uses_tls = !is_local || ca_file.is_some();
            config.ssl_mode(if uses_tls { SslMode::Require } else { SslMode::Disable });
        }
        let trusted = match ca_file.filter(|_| config.get_ssl_mode() != SslMode::Disable) {
            Some(path) if path != "system" => piecework_tls::read_certificates(path.as_ref())
                .map_err(|error| Error::Invalid(format!("sslrootcert: {path}: {error}")))?,
            _ => piecework_tls::load_host_certificates(),
        };
        let tls = piecework_tls::build_config(trusted)
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        Ok(Self {
            hosts: split_hosts(&config)?,
            preferred: AtomicUsize::new(0),
            timeout: config.get_connect_timeout().copied().unwrap_or(LOGIN_TIMEOUT),
            tls: MakeRustlsConnect::new(tls),
        })
    }

    /// Returns a client of the first writable host, and the task that serves its connection.
    pub(crate) async fn connect(&self) -> Result<(Client, AbortHandle)> {
        let mut failures = Vec::new();
        let first = self.preferred.load(Ordering::Relaxed);
        for index in (first..self.hosts.len()).chain(0..first) {
            let host = &self.hosts[index];
            let mut note_failure =
                |cause: HostError| failures.push(format!("{}: {cause}", describe(host)));
            let addresses = self.limit(resolve(host)).await.map_err(&mut note_failure);
            for address in addresses.unwrap_or_default() {
                match self.limit(self.log_in(&address)).await {
                    Ok(connected) => {
                        self.preferred.store(index, Ordering::Relaxed);
                        return Ok(connected);
                    }
                    Err(cause) => note_failure(cause),
                }
            }
        }
        failures.dedup();
        Err(Error::Unavailable(format!("cannot log in to PostgreSQL at {}", failures.join("; "))))
    }

    async fn log_in(&self, address: &Config) -> result::Result<(Client, AbortHandle), HostError> {
        let (client, connection) = address.connect(self.tls.clone()).await?;
        Ok((client, tokio::spawn(connection).abort_handle()))
    }

    async fn limit<T>(
        &self,
        step: impl Future<Output = result::Result<T, HostError>>,
    ) -> result::Result<T, HostError> {
        let result = timeout(self.timeout, step).await;
        result.unwrap_or(Err(HostError::TimedOut(self.timeout)))
    }
}

/// Returns the settings and the value of `sslrootcert`, which tokio-postgres does not know.
fn parse_url(url: &str) -> Result<(Config, Option<String>)> {
    // As in libpq, the user's part can contain a question mark.
    let host_start = url.find('@').unwrap_or(0);
    let query_start = url[host_start..].find('?').map_or(url.len(), |at| host_start + at + 1);
    let (base, query) = url.split_at(query_start);
    let mut ca_file = None;
    let mut parameters = Vec::new();
    for parameter in query.split_terminator('&') {
        match parameter.split_once('=') {
            Some(("sslrootcert", path)) => {
                ca_file = Some(percent_decode_str(path).decode_utf8_lossy().into_owned());
            }
            // The certificate and the host's name are verified whenever TLS is used.
            Some(("sslmode", "verify-full" | "verify-ca")) => parameters.push("sslmode=require"),
            Some(_) => parameters.push(parameter),
            None => return Err(refuse(&format!("option `{parameter}` has no value"))),
        }
    }
    let config = format!("{base}{}", parameters.join("&")).parse::<Config>();
    Ok((config.map_err(|error| refuse(&format_error_chain(&error)))?, ca_file))
}

fn refuse(cause: &str) -> Error {
    Error::Invalid(format!(
        "{cause}; expected postgresql://USER@HOST/DATABASE, with options such as \
         sslmode=verify-full or disable, sslrootcert=FILE and connect_timeout=SECONDS"
    ))
}

/// Returns a copy of the settings for each of their hosts.
fn split_hosts(config: &Config) -> Result<Vec<Config>> {
    let addresses = config.get_hostaddrs();
    let ports = config.get_ports();
    let mut hosts = config.get_hosts().to_vec();
    if hosts.is_empty() {
        hosts.extend(addresses.iter().map(|address| Host::Tcp(address.to_string())));
    }
    let count = hosts.len();
    if count == 0 || ![0, count].contains(&addresses.len()) || ![0, 1, count].contains(&ports.len())
    {
        return Err(refuse("the URL needs a host, and at most one `port` and `hostaddr` for each"));
    }
    let select = |(index, host)| {
        let mut single = copy_without_hosts(config);
        match host {
            Host::Tcp(name) => single.host(name),
            // As in libpq, a Unix socket never uses TLS.
            Host::Unix(path) => single.host_path(path).ssl_mode(SslMode::Disable),
        };
        if let Some(&address) = addresses.get(index) {
            single.hostaddr(address);
        }
        single.port(ports.get(index).or(ports.first()).copied().unwrap_or(DEFAULT_PORT));
        single
    };
    Ok(hosts.into_iter().enumerate().map(select).collect())
}

/// `Config` has no method that removes a host.
fn copy_without_hosts(config: &Config) -> Config {
    let mut copy = Config::new();
    config.get_user().map(|user| copy.user(user));
    config.get_password().map(|password| copy.password(password));
    config.get_dbname().map(|name| copy.dbname(name));
    config.get_options().map(|options| copy.options(options));
    config.get_application_name().map(|name| copy.application_name(name));
    config.get_tcp_user_timeout().map(|limit| copy.tcp_user_timeout(*limit));
    config.get_keepalives_interval().map(|interval| copy.keepalives_interval(interval));
    config.get_keepalives_retries().map(|retries| copy.keepalives_retries(retries));
    copy.keepalives(config.get_keepalives()).keepalives_idle(config.get_keepalives_idle());
    copy.ssl_mode(config.get_ssl_mode()).ssl_negotiation(config.get_ssl_negotiation());
    copy.channel_binding(config.get_channel_binding());
    // A standby could lack a result that a status already counts.
    copy.target_session_attrs(TargetSessionAttrs::ReadWrite);
    copy
}

/// Returns a copy of one host's settings for each of its addresses.
async fn resolve(host: &Config) -> result::Result<Vec<Config>, HostError> {
    let ([Host::Tcp(name)], []) = (host.get_hosts(), host.get_hostaddrs()) else {
        return Ok(vec![host.clone()]);
    };
    let addresses = lookup_host((name.as_str(), 0)).await?;
    Ok(addresses.map(|address| host.clone().hostaddr(address.ip()).clone()).collect())
}

fn describe(host: &Config) -> String {
    let port = host.get_ports()[0];
    match &host.get_hosts()[0] {
        Host::Tcp(name) => format!("{name} port {port}"),
        Host::Unix(path) => format!("{} port {port}", path.display()),
    }
}

fn is_loopback(host: &Host) -> bool {
    let Host::Tcp(name) = host else { return true };
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn read_refusal(url: &str) -> String {
        match Login::new(url, None) {
            Err(Error::Invalid(message)) => message,
            _ => panic!("{url} was not refused"),
        }
    }

    fn read_ssl_mode(url: &str) -> SslMode {
        Login::new(url, None).unwrap().hosts[0].get_ssl_mode()
    }

    #[test]
    fn a_refused_parameter_is_named() {
        assert!(read_refusal("postgresql://db/h?sslmode=require&sslcert=a").contains("`sslcert`"));
        assert!(read_refusal("postgresql://db/h?sslmode=allow").contains("`sslmode`"));
        assert!(read_refusal("postgresql://db/h?connect_timeout=x").contains("`connect_timeout`"));
        assert!(read_refusal("postgresql://db/h?ssl&user=a").contains("`ssl`"));
        assert!(read_refusal("postgresql://a,b/h?hostaddr=::1").contains("`hostaddr`"));
        assert!(read_refusal("postgresql:///h").contains("needs a host"));
        let missing = read_refusal("postgresql://db/h?sslrootcert=/no%20such");
        assert!(missing.starts_with("sslrootcert: /no such: "), "{missing}");
        assert!(read_refusal("postgresql://db/h?sslrootcert=/dev/null").contains("no PEM"));
    }

    #[test]
    fn a_refusal_never_quotes_the_password() {
        assert!(!read_refusal("postgresql://u:a?secret@db/h?x=1").contains("secret"));
        assert!(!read_refusal("postgresql://u@db/h?password=secret").contains("secret"));
    }

    #[test]
    fn only_local_hosts_and_sslmode_disable_go_without_tls() {
        assert_eq!(read_ssl_mode("postgresql://db/h"), SslMode::Require);
        assert_eq!(read_ssl_mode("postgresql://localhost/h"), SslMode::Disable);
        assert_eq!(read_ssl_mode("postgresql://localhost/h?sslmode=verify-ca"), SslMode::Require);
        assert_eq!(read_ssl_mode("postgresql://localhost/h?sslrootcert=system"), SslMode::Require);
        assert_eq!(read_ssl_mode("postgresql://%2Frun/h?sslmode=verify-full"), SslMode::Disable);
        let unused_file = "postgresql://db/h?sslrootcert=/absent&sslmode=disable";
        assert_eq!(read_ssl_mode(unused_file), SslMode::Disable);
    }

    #[test]
    fn each_host_keeps_the_other_settings() {
        let options = "h?options=-cx&application_name=n&sslmode=require&sslnegotiation=direct\
            &tcp_user_timeout=1&keepalives=0&keepalives_idle=2&keepalives_interval=3\
            &keepalives_retries=4&channel_binding=require&target_session_attrs=read-write";
        let parse = |hosts| format!("postgresql://u:p@{hosts}/{options}").parse().unwrap();
        assert_eq!(split_hosts(&parse("a:1,b")).unwrap(), [parse("a:1"), parse("b")]);
    }

    #[tokio::test]
    async fn each_silent_host_has_its_own_deadline_and_is_named() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [first, second] = listeners.each_ref().map(|host| host.local_addr().unwrap());
        let url = format!("postgresql://u@{first},{second}/h?connect_timeout=1");
        let error = Login::new(&url, None).unwrap().connect().await.unwrap_err().to_string();
        for port in [first.port(), second.port()] {
            assert!(error.contains(&format!("port {port}: no response in 1s")), "{error}");
        }
    }
}
