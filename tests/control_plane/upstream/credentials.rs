//! Credentials of the kinds that companies issue, which can expire while a command runs.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    path::Path,
    thread,
};

use libtest_mimic::Trial;
use piecework_fixture::{Bucket, network, repository};

use super::{
    bucket_files,
    kubeadm::ControlPlane,
    kubelet::{Cluster, run_script},
};

const EXPIRED: &str = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n\
    <Error><Code>ExpiredToken</Code><Message>The provided token has expired.</Message></Error>";

/// Makes `home/user.conf` get its certificates from a plugin, for five seconds each.
pub fn use_plugin(home: &Path) {
    let plugin = repository().join("tests/control_plane/upstream/credentials/issue-certificate");
    let script = format!(
        "export KUBECONFIG=~/user.conf
        kubectl config delete-user user
        kubectl config set-credentials user --exec-command='{}' --exec-arg=\"$HOME/pki\" \
            --exec-api-version=client.authentication.k8s.io/v1 --exec-interactive-mode=IfAvailable",
        plugin.display()
    );
    run_script(home, &script);
}

pub fn trial() -> Trial {
    Trial::test("control_plane::upstream::credentials work as in kubectl", || {
        // A network namespace belongs to a thread, and the harness reuses its threads.
        thread::spawn(check_kubeconfigs).join().map_err(|_| "see the panic above".into())
    })
}

fn check_kubeconfigs() {
    network::enter_own_network();
    let directory = tempfile::Builder::new().prefix("piecework-kubeadm-").tempdir().unwrap();
    let cluster = ControlPlane::start(directory.path());
    cluster.create_user("user");
    use_plugin(directory.path());
    run_script(directory.path(), include_str!("credentials/kubeconfigs.bash"));
}

/// Runs commands with a bucket whose behaviour the script chooses through files in `$FAULTS`.
pub fn check_bucket(cluster: &Cluster) {
    let bucket = Bucket::start_garage_at(cluster.address());
    let exports = bucket_files::prepare(cluster, &bucket);
    let (_, url) = bucket.variables().into_iter().find(|(name, _)| name.ends_with("URL")).unwrap();
    let listener = TcpListener::bind((cluster.address(), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let faults = directory.path().to_owned();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(url.trim_start_matches("http://")) else { return };
            let faults = faults.clone();
            thread::spawn(move || {
                thread::scope(|scope| {
                    scope.spawn(|| forward_responses(&server, &client, &faults));
                    let _ = forward_requests(&client, &server, &faults);
                    let _ = server.shutdown(Shutdown::Both);
                });
            });
        }
    });
    cluster.check(&format!(
        "{exports}export AWS_ENDPOINT_URL=http://{address} FAULTS='{}'\n{}",
        directory.path().display(),
        include_str!("credentials/bucket.bash")
    ));
}

/// Answers as S3 does to expired keys, while the file `expired` exists.
fn forward_requests(
    mut client: &TcpStream,
    mut server: &TcpStream,
    faults: &Path,
) -> io::Result<()> {
    let mut buffer = [0; 8192];
    while let length @ 1.. = client.read(&mut buffer)? {
        if fs::exists(faults.join("expired"))? {
            client.write_all(EXPIRED.as_bytes())?;
            client.shutdown(Shutdown::Write)?;
            return io::copy(&mut client, &mut io::sink()).map(drop);
        }
        server.write_all(&buffer[..length])?;
    }
    Ok(())
}

/// Turns 404 into 403 as S3 does for keys that may not list, while the file `unlisted` exists.
fn forward_responses(
    mut server: &TcpStream,
    mut client: &TcpStream,
    faults: &Path,
) -> io::Result<()> {
    let mut buffer = [0; 8192];
    while let length @ 1.. = server.read(&mut buffer)? {
        if buffer.starts_with(b"HTTP/1.1 404") && fs::exists(faults.join("unlisted"))? {
            buffer[..12].copy_from_slice(b"HTTP/1.1 403");
        }
        client.write_all(&buffer[..length])?;
    }
    client.shutdown(Shutdown::Write)
}
