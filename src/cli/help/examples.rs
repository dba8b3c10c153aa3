//! The examples of the top-level help and of the commands that operate a server.

pub const PIECEWORK: &str = "\
Examples:
  piecework run --image busybox -- echo hello
  piecework run job.yaml
  piecework with -- kubectl get nodes
  piecework doctor

Run `piecework COMMAND --help` for the options and examples of a command.";

pub const SERVER: &str = "\
Clients such as kubectl connect with the file `kubeconfig` in the data directory.

Examples:
  piecework server
  piecework server --stop
  piecework server --shutdown --data-dir ~/dev-cluster
  piecework server --listen 10.0.0.1:6443 --tls-san batch.example.com
  piecework server --config server.toml --log-format json
  piecework server --no-agent --store etcd=http://127.0.0.1:2379";

pub const AGENT: &str = "\
Examples:
  piecework agent --server https://10.0.0.1:6443 --token-file token
  piecework agent --server https://10.0.0.1:6443 --node-labels disk=ssd";

pub const TOKEN: &str = "\
Run this on the server, and pass the token to `piecework agent --token-file` on the new node.

Examples:
  (umask 077 && piecework token create > token)
  piecework token create --ttl 1h --description 'rack 2'";

pub const CONTROLLERS: &str = "\
Examples:
  piecework controllers --kubeconfig ~/.kube/config
  piecework controllers --kubeconfig ~/.kube/config --all-jobs";

pub const KUBECONFIG: &str = "\
Examples:
  piecework kubeconfig
  piecework kubeconfig --user alice --group physics > alice.kubeconfig
  piecework kubeconfig --server https://10.0.0.1:6443 > laptop.kubeconfig";

pub const IMAGE: &str = "\
Examples:
  piecework image pull python:3.13-slim
  docker save sim:1 | piecework image import -
  piecework image ls";

pub const CLAIMS: &str = "\
The claims of a server and of a run in progress are neither listed nor deleted.

Examples:
  piecework claims
  piecework claims --purge";

pub const STORE: &str = "\
Examples:
  piecework store backup backup.db
  piecework store restore backup.db --data-dir /srv/piecework";

pub const STORE_COPY: &str = "\
Examples:
  piecework store copy --from embedded:/var/lib/piecework --to etcd=http://127.0.0.1:2379
  piecework store copy --from etcd=http://127.0.0.1:2379 --to embedded:/srv/piecework";

pub const STORE_COPY_HISTORY: &str = "\
Examples:
  piecework store copy-history --history-database postgresql://db/jobs --content-store s3://jobs";

pub const STORE_BACKUP: &str = "\
Examples:
  piecework store backup /backups/piecework-$(date +%F).db
  piecework store backup backup.db --data-dir /srv/piecework";

pub const STORE_RESTORE: &str = "\
Examples:
  piecework store restore backup.db --data-dir /srv/piecework
  piecework server --data-dir /srv/piecework";
