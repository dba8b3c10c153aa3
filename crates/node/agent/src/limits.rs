//! Fixed timeouts, limits and buffer sizes of the node agent.

use std::time::Duration;

use jiff::SignedDuration;

/// Initial backoff after a container or image pull fails, in seconds (spec/jobs.md 9.3).
pub const BACKOFF_BASE_SECONDS: i64 = 10;
/// Maximum container and image pull backoff, in seconds (spec/jobs.md 9.3).
pub const BACKOFF_CAP_SECONDS: i64 = 300;
/// Run time after which a container's backoff is reset, in seconds (spec/jobs.md 9.3).
pub const BACKOFF_RESET_SECONDS: i64 = 600;
/// Fixed retry delay when a container cannot be created or its image is absent and may not be
/// pulled, in seconds (upstream: 10 to 15). It is short so that a fix takes effect quickly. Pull
/// policy Always uses the container backoff instead.
pub const MISSING_RETRY_SECONDS: i64 = 10;
/// A timestamp this far in the future means that the clock moved backwards. Matches the API
/// server's leeway for tokens.
pub const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(60);
/// How long a failed pull shows `ErrImagePull` before `ImagePullBackOff`, in seconds (upstream:
/// until the next Pod sync).
pub const PULL_ERROR_SECONDS: i64 = 2;
/// How long after a namespace's maximum run time the agent stops a Pod, in seconds. It lets the
/// runner apply a timeout first.
pub const RUN_TIME_MARGIN_SECONDS: i64 = 10;
/// Retry delay when a container lacks its devices, in seconds. Meanwhile, another Pod can take them.
pub const DEVICE_RETRY_SECONDS: i64 = 1;
/// Maximum of that delay with the pull policy Always, in seconds.
pub const DEVICE_BACKOFF_CAP_SECONDS: i64 = 30;
/// Initial backoff after volume setup fails, in seconds (upstream: 0.5).
pub const MOUNT_BACKOFF_BASE_SECONDS: i64 = 1;
/// Maximum volume setup backoff, in seconds (as upstream).
pub const MOUNT_BACKOFF_CAP_SECONDS: i64 = 122;
/// Maximum volume setup backoff for a Pod with a claim, which may be bound at any time, in seconds
/// (upstream rechecks on each Pod sync).
pub const CLAIM_BACKOFF_CAP_SECONDS: i64 = 10;
/// Initial backoff after sandbox creation or removal fails, in seconds.
pub const SANDBOX_BACKOFF_BASE_SECONDS: i64 = 1;
/// Maximum sandbox backoff, in seconds.
pub const SANDBOX_BACKOFF_CAP_SECONDS: i64 = 60;
/// Attempts kept per container. The backoff reaches its cap after 6, so 16 are enough to compute it
/// exactly.
pub const MAX_ATTEMPT_HISTORY: usize = 16;

/// History reports that are compressed and sent at once.
pub const CONCURRENT_HISTORY_REPORTS: usize = 32;
/// How long a history report waits for its turn, and then for a response, before it is spooled.
pub const HISTORY_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the upload of large outputs may delay a Pod's status or the agent's shutdown.
pub const HISTORY_UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the upload of a spooled output, which delays no Pod.
pub const SPOOLED_UPLOAD_TIMEOUT: Duration = Duration::from_secs(900);
/// Failed deliveries of spooled history reports after which the agent backs off.
pub const MAX_HISTORY_FAILURES_PER_PASS: usize = 32;
/// Maximum backoff for spooled history reports.
pub const HISTORY_RETRY_CAP: Duration = Duration::from_secs(5);
/// How long a server without history is assumed to stay that way.
pub const HISTORY_DISCOVERY_PERIOD: Duration = Duration::from_secs(30);
/// Reports in the history spool that are only in memory, because the disk is full. The server
/// records further attempts from the Pod status.
pub const MAX_UNWRITTEN_REPORTS: usize = 50_000;
/// The size of the spool up to which short output is kept in memory if the disk is full.
pub const MAX_SPOOL_MEMORY_BYTES: u64 = 32 << 20;
/// The pause between two reads of a runner's journal, each of which may update the Pod's status.
pub const BATCH_POLL_PERIOD: Duration = Duration::from_millis(250);
/// Replaces [`BATCH_POLL_PERIOD`] while several slots are busy. Only a read shows that one is free.
pub const SHARED_BATCH_POLL_PERIOD: Duration = Duration::from_millis(100);
/// Replaces [`BATCH_POLL_PERIOD`] after a read that found nothing new.
pub const IDLE_BATCH_POLL_PERIOD: Duration = Duration::from_secs(1);
/// How long a command's result waits before an Event says why.
pub const WAITING_NOTICE_DELAY: Duration = Duration::from_secs(2);
/// How long the end of an output that was partly freed waits for a consumer that has disconnected.
pub const CONSUMER_TIMEOUT: Duration = Duration::from_secs(300);
/// How long an output that alone exceeds its member's budget waits for a consumer.
pub const OVERSIZED_OUTPUT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a command's record may take, which has no spool to fall back on.
pub const RECORD_TIMEOUT: Duration = Duration::from_secs(30);
/// Each of this many bytes of output add a second to [`RECORD_TIMEOUT`].
pub const MIN_UPLOAD_BYTES_PER_SECOND: u64 = 100 << 10;
/// How long the working directory of a finished Pod is kept for the next Pod of its Job.
pub const SPARE_DIRECTORY_TIMEOUT: Duration = Duration::from_secs(2);
/// The default limit for the compressed log of a command, in bytes. Its records have all output.
pub const MAX_COMMAND_LOG_BYTES: u64 = 20 << 20;
/// The size in bytes at which no further item is added to a history report.
pub const MAX_BATCH_REPORT_BYTES: usize = 1 << 20;
/// How long the sandbox of a force-deleted Pod is kept for the exits of its killed containers.
pub const REMOVED_POD_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Initial backoff after a status write, final DELETE or signal fails.
pub const WRITE_RETRY_BASE: Duration = Duration::from_millis(200);
/// Maximum backoff for API writes and signals.
pub const WRITE_RETRY_CAP: Duration = Duration::from_secs(30);
/// The longest pause before an upload is fetched again, or collected files are sent again.
pub const TRANSFER_RETRY_CAP: Duration = Duration::from_secs(5);
/// The longest pause before large files are offered again to a store that had no room for them.
pub const FULL_STORE_RETRY_CAP: Duration = Duration::from_secs(300);
/// The time for storing the files of a killed container, during which its Pod keeps its capacity.
pub const SALVAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The items of one namespace whose files are stored at once. No Pod's cgroup limits that work.
pub const CONCURRENT_OUTBOXES_PER_NAMESPACE: usize = 4;
/// The total size of the unused uploads that remain cached when another one is fetched.
pub const MAX_UNUSED_UPLOAD_BYTES: u64 = 10 << 30;
/// The number of such uploads.
pub const MAX_UNUSED_UPLOADS: usize = 64;

/// Delay before a new Pod's first non-terminal status update. A Pod that finishes sooner needs one
/// write instead of three.
pub const FIRST_STATUS_DELAY: Duration = Duration::from_millis(50);

/// Status delay per new Pod, used when the total exceeds `FIRST_STATUS_DELAY`. Concurrent starts
/// slow each other down.
pub const STATUS_DELAY_PER_POD: Duration = Duration::from_millis(25);

/// Status delay as a multiple of the server's latency, up to `BURST_STATUS_DELAY`. Pods start
/// slowly on a busy server, and reporting each of their steps would make it busier.
pub const STATUS_DELAY_ROUND_TRIPS: u32 = 10;

/// Status delay while there are more new Pods than can start concurrently.
pub const BURST_STATUS_DELAY: Duration = Duration::from_secs(1);

/// How long a node holds back a sweep that has exceeded `--max-fails` there. The Job controller
/// stops it sooner, unless it has counted differently.
pub const FAILURE_HOLD_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum concurrent sandbox and container starts per node.
pub const CONCURRENT_STARTS: usize = 16;
/// How long a start may hold its permit. A slower start may be hung, so it continues without one.
pub const START_PERMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent image pulls per node.
pub const CONCURRENT_PULLS: usize = 16;
/// Maximum concurrent pulls per registry.
pub const CONCURRENT_PULLS_PER_REGISTRY: usize = 8;
/// Maximum concurrent pulls per team member.
pub const CONCURRENT_PULLS_PER_ACCOUNT: usize = 6;
/// Maximum concurrent pulls per image. They share one download.
pub const CONCURRENT_PULLS_PER_IMAGE: usize = 4;

/// How long the root CA ConfigMap is cached. In a large cluster, a node starts Pods seconds apart.
pub const ROOT_CA_TTL: Duration = Duration::from_secs(20);
/// Refresh interval for the ConfigMap and Secret volumes of running containers (the kubelet's
/// syncFrequency is one minute).
pub const VOLUME_REFRESH_PERIOD: Duration = Duration::from_secs(30);
/// Minimum interval between reads of a followed log, so that a burst of writes is sent together.
pub const LOG_FOLLOW_PERIOD: Duration = Duration::from_millis(5);
/// How long a log that piecework's own client follows may be silent. It gives up after 30 seconds.
pub const LOG_HEARTBEAT_PERIOD: Duration = Duration::from_secs(10);
/// Poll interval for followed logs when no inotify watch is available.
pub const LOG_POLL_PERIOD: Duration = Duration::from_secs(1);
/// How long a followed log stays open for the Pod's status to show the container's exit.
pub const LOG_END_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a container may survive SIGKILL before an Event is published.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// Previous attempts per container whose logs are kept (`kubectl logs --previous` reads the
/// latest).
pub const MAX_PREVIOUS_LOGS: u32 = 1;
/// Image garbage collection interval (as in the kubelet).
pub const IMAGE_COLLECTION_PERIOD: Duration = Duration::from_secs(300);
/// Maximum attempts to remove images while pulls are in progress. Pod eviction waits meanwhile.
pub const IMAGE_REMOVAL_ATTEMPTS: u32 = 30;
/// Delay between image removal attempts.
pub const IMAGE_REMOVAL_PAUSE: Duration = Duration::from_secs(1);
/// Minimum time an image is kept after it is first seen, in seconds (the kubelet's
/// imageMinimumGCAge).
pub const MIN_IMAGE_AGE_SECONDS: i64 = 120;
/// Disk usage percentage at which image garbage collection starts (the kubelet's
/// imageGCHighThresholdPercent).
pub const IMAGE_HIGH_PERCENT: u64 = 85;
/// Disk usage percentage at which image garbage collection stops (the kubelet's
/// imageGCLowThresholdPercent).
pub const IMAGE_LOW_PERCENT: u64 = 80;
/// Shortest window for measuring CPU usage. A multiple of the CFS period, so that throttling does
/// not distort the result.
pub const MIN_USAGE_WINDOW: Duration = Duration::from_millis(500);
/// The window for measuring CPU usage when requests are frequent.
pub const PREFERRED_USAGE_WINDOW: Duration = Duration::from_secs(2);
/// Longest window for measuring CPU usage.
pub const MAX_USAGE_WINDOW: Duration = Duration::from_secs(20);
/// Minimum interval between the usage readings of successive requests.
pub const USAGE_READ_INTERVAL: Duration = Duration::from_millis(50);
/// How long a usage report waits for NVIDIA's driver. The server gives up on the whole after 3 s.
pub const GPU_USAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between samples of the GPU memory of Pods.
pub const GPU_SAMPLE_PERIOD: Duration = Duration::from_millis(500);
/// Maximum number of those samples for one container.
pub const MAX_GPU_SAMPLES: usize = 2048;
/// Interval between disk usage scans of Pods with storage limits.
pub const DISK_USAGE_PERIOD: Duration = Duration::from_secs(10);
/// Minimum pause after a disk usage scan, as a multiple of its duration.
pub const DISK_USAGE_PAUSE_FACTOR: u32 = 4;
/// Minimum interval between periodic disk usage scans on a node with team members.
pub const MEMBER_USAGE_PERIOD: Duration = Duration::from_secs(1);
/// Replaces [`DISK_USAGE_PAUSE_FACTOR`] for pauses below [`DISK_USAGE_PERIOD`].
pub const MEMBER_USAGE_PAUSE_FACTOR: u32 = 50;
/// Poll interval for free disk space while team members' Pods run.
pub const FREE_SPACE_PERIOD: Duration = Duration::from_millis(50);
/// How long a scan or download waits for the members' budgets.
pub const STORAGE_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Poll interval for free disk space, inodes and PIDs (the kubelet's housekeeping interval). Memory
/// stalls trigger a check immediately.
pub const PRESSURE_PERIOD: Duration = Duration::from_secs(10);
/// Interval between a new Pod's account lookups while the name service is unavailable.
pub const ACCOUNT_RETRY_PERIOD: Duration = Duration::from_secs(3);
/// How long a retry waits for a device on which its item has not failed. A finished Pod releases
/// its devices only after the scheduler has counted them as free.
pub const DEVICE_PREFERENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a Pod checks whether other programs have left a GPU, and a last retry whether another
/// device is still worth waiting for.
pub const DEVICE_WAIT_POLL_PERIOD: Duration = Duration::from_secs(1);
/// How long a Pod keeps its turn for a GPU without asking again. Longer than any back-off.
pub const DEVICE_TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a last retry repeats the Event that explains its wait, which would otherwise expire.
pub const DEVICE_WAIT_EVENT_PERIOD: Duration = Duration::from_secs(600);
/// Interval between runtime readiness checks.
pub const RUNTIME_CHECK_PERIOD: Duration = Duration::from_secs(10);
/// Timeout for a runtime readiness check or image listing, so that Lease renewal is not blocked.
pub const RUNTIME_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the runtime may be unavailable before the node is NotReady (the kubelet's
/// maxWaitForContainerRuntime).
pub const RUNTIME_DOWN_AFTER: Duration = Duration::from_secs(30);
/// How long a pressure condition persists after it was last observed (the kubelet's
/// evictionPressureTransitionPeriod).
pub const PRESSURE_TRANSITION: Duration = Duration::from_secs(300);
/// How long an eviction waits for the previous Pod's cleanup, in seconds (the kubelet's
/// podCleanupTimeout).
pub const EVICTION_WAIT_SECONDS: i64 = 30;
/// Grace period for immediate evictions, in seconds (upstream's
/// immediateEvictionGracePeriodSeconds).
pub const EVICTION_GRACE_SECONDS: i64 = 1;
/// Minimum seconds between the stop signal and SIGKILL, as on a kubelet (spec/jobs.md 9.6).
pub const MIN_GRACE_SECONDS: i64 = 2;
/// How long a stopping agent tries to write the last status of a Pod or of its Node.
pub const SHUTDOWN_REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a host shutdown waits beyond its grace period for killed containers and their records.
pub const SHUTDOWN_OVERRUN: Duration = Duration::from_secs(10);
/// Maximum bytes of ConfigMap, Secret and downward API files per container, counting a page for
/// each file. An object is at most 1 MiB, but a Pod can mount it thousands of times.
pub const MAX_CONTAINER_FILES_BYTES: usize = 128 << 20;
/// Length in bytes at which `$(NAME)` expansion stops. The kernel limits an argument or variable to
/// 32 pages of at most 64 KiB.
pub const MAX_EXPANDED_BYTES: usize = 2 << 20;
/// Size in bytes at which resolving a container's environment or command stops. The kernel accepts
/// 6 MiB for both combined.
pub const MAX_ARGUMENTS_BYTES: usize = 8 << 20;
/// Maximum processes and threads per Pod (cgroup `pids.max`).
pub const POD_PIDS_LIMIT: i64 = 16_384;
/// All Pods of a team member can have the host's PIDs divided by this.
pub const MEMBER_PID_DIVISOR: i64 = 4;
/// How often the memory and PIDs of team members are measured, and their limits adjusted.
pub const MEMBER_CHECK_PERIOD: Duration = Duration::from_millis(500);
/// How long a member's Pod waits for evicted Pods to release the memory that it requests.
pub const MEMBER_START_WAIT: Duration = Duration::from_secs(5);
/// How long a start waits for the filesystem of a `hostPath` or claim before reporting
/// `FailedMount` and retrying.
pub const HOST_PATH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one attempt to mount an NFS export may take.
pub const NFS_MOUNT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long cleanup waits for an NFS server before it leaves the unmount to finish by itself.
pub const NFS_UNMOUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent host path checks. Each occupies a thread; further Pods wait.
pub const MAX_PENDING_HOST_PATHS: usize = 1024;
/// Maximum threads that access the volumes of one team member; their further Pods wait.
pub const MAX_THREADS_PER_ACCOUNT: usize = 16;
/// Maximum images in the Node's status, largest first (as upstream).
pub const MAX_REPORTED_IMAGES: usize = 50;
/// Maximum names per image in the Node's status (as upstream).
pub const MAX_REPORTED_IMAGE_NAMES: usize = 5;
/// Default Pod capacity of a node. Upstream's 110 is too low for a single host that runs many short
/// Jobs.
pub const DEFAULT_MAX_PODS: u32 = 1000;

/// Maximum bytes of a probe response that are read and reported.
pub const PROBE_BODY_BYTES: usize = 10 * 1024;
/// Delay between a gRPC probe's connection attempts, within its timeout (as upstream, without
/// jitter).
pub const GRPC_CONNECT_RETRY: Duration = Duration::from_secs(1);
/// Maximum redirects that an HTTP probe or hook follows.
pub const MAX_PROBE_REDIRECTS: u32 = 10;
/// Maximum concurrent connections relayed to the API server. Excess connections are closed.
pub const MAX_RELAYED_CONNECTIONS: usize = 4096;
/// Maximum relayed connections per Pod.
pub const MAX_RELAYED_CONNECTIONS_PER_POD: usize = 256;
/// Delay after `accept` fails, for example when file descriptors run out.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Maximum attempts to claim a free Pod CIDR when racing with other nodes.
pub const POD_CIDR_ATTEMPTS: usize = 16;
/// How long a start waits for the initial Service list before it is retried.
pub const SERVICES_WAIT: Duration = Duration::from_secs(10);
/// How long a new sandbox waits for its NetworkPolicy rules before its creation is retried.
pub const POLICY_WAIT: Duration = Duration::from_secs(30);
/// How long the first rule sync waits for the initial Pod and Node lists.
pub const FIRST_RULES_WAIT: Duration = Duration::from_secs(5);
/// How long a new Pod waits for pending Service rules before it starts without them.
pub const SERVICE_RULES_WAIT: Duration = Duration::from_secs(5);
/// Minimum interval between Service rule updates, unless a new Pod waits for one.
pub const FORWARDING_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks that the rules still exist. A firewall restart flushes them.
pub const FORWARDING_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum backoff after a rule update fails.
pub const FORWARDING_RETRY_CAP: Duration = Duration::from_secs(30);
/// Maximum concurrent load balancer health check connections per Service. The oldest is closed on
/// overflow.
pub const MAX_HEALTH_CONNECTIONS: usize = 64;
/// Timeout for a load balancer's health check request.
pub const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum concurrent DNS queries forwarded to the host's resolvers. Excess queries get SERVFAIL.
pub const MAX_DNS_QUERIES: usize = 1024;
/// Maximum forwarded DNS queries per Pod.
pub const MAX_DNS_QUERIES_PER_POD: usize = 256;
/// Maximum length of a chain of ExternalName Services.
pub const MAX_DNS_ALIASES: usize = 8;
/// Maximum concurrent TCP connections to the DNS server. Excess connections are closed.
pub const MAX_DNS_CONNECTIONS: usize = 512;
/// Maximum DNS connections per Pod.
pub const MAX_DNS_CONNECTIONS_PER_POD: usize = 64;
/// Idle timeout for DNS connections over TCP.
pub const DNS_CONNECTION_IDLE: Duration = Duration::from_secs(10);
/// Maximum host resolvers tried in sequence, as in resolv.conf(5).
pub const MAX_DNS_UPSTREAMS: usize = 3;
/// Timeout for each host resolver.
pub const DNS_UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// Total bytes of termination messages per Pod, split evenly between containers (upstream's
/// MaxPodTerminationMessageLogLength).
pub const POD_MESSAGES_BYTES: usize = 12 * 1024;
/// Maximum bytes of an image name or waiting message in a container status, so that the Pod still
/// fits in the store.
pub const STATUS_TEXT_BYTES: usize = 4096;
/// Lines of the log used as termination message (`FallbackToLogsOnError`, spec/jobs.md 9.2).
pub const FALLBACK_LOG_LINES: u64 = 80;
/// Bytes of the log used as termination message (spec/jobs.md 9.2).
pub const FALLBACK_LOG_BYTES: usize = 2048;

/// Number of Lease renewals per Lease duration (spec/jobs.md 9.7).
pub const LEASE_RENEWALS: u32 = 4;
/// Default Lease duration, in seconds (spec/jobs.md 9.7).
pub const LEASE_SECONDS: i32 = 40;
/// Interval between Node status writes when nothing has changed.
pub const NODE_STATUS_PERIOD: Duration = Duration::from_secs(300);
/// Initial backoff after a Node or Lease write fails.
pub const NODE_RETRY_BASE: Duration = Duration::from_millis(200);
/// Maximum backoff for Node and Lease writes. Well below `LEASE_SECONDS`, so that the node recovers
/// soon after an outage.
pub const NODE_RETRY_CAP: Duration = Duration::from_secs(5);
/// How long a Node write may delay Lease renewal, including `RUNTIME_RESPONSE_TIMEOUT` for listing
/// images.
pub const NODE_WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Bytes read from a log file at a time.
pub const LOG_READ_BYTES: usize = 256 * 1024;
/// Log chunks buffered for a slow client before reading pauses.
pub const LOG_CHUNKS_QUEUED: usize = 4;
/// Maximum rotated 10 MiB files that a node keeps open for lagging followers that requested a
/// complete log.
pub const MAX_RETAINED_LOG_FILES: usize = 100;
/// How long a follower may stall before its retained files can be reclaimed for an active follower.
pub const LOG_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum interval between scans for rotated files to retain. A shim cannot fill all files of a
/// log this quickly.
pub const LOG_RETAIN_PERIOD: Duration = Duration::from_millis(5);
/// Files of a log that a reader opens ahead. They stay readable if the log is deleted.
pub const MAX_OPEN_LOG_FILES: usize = 32;
/// The most that a container's logs count against its ephemeral storage limit: four rotated files,
/// as a kubelet would keep. The node keeps more only while it has the space.
pub const MAX_CHARGED_LOG_BYTES: u64 = 40 << 20;
/// Compressed bytes of each log that are kept under disk pressure.
pub const TRIMMED_LOG_BYTES: u64 = 30 << 20;
/// A client must finish its TLS handshake with the logs server within this time.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum connections to the agent's server that have not sent an authorized request. The oldest
/// is closed on overflow.
pub const MAX_TLS_HANDSHAKES: usize = 2048;
/// Idle timeout for output after an exec process exits. A leftover child may hold its streams open.
pub const EXEC_OUTPUT_GRACE: Duration = Duration::from_secs(1);
/// Total time to drain output after a probe or hook exits. Well below the minimum probe timeout.
pub const HANDLER_OUTPUT_GRACE: Duration = Duration::from_millis(200);
/// How long a failed probe waits, up to twice, to learn that its container was exiting.
pub const PROBE_EXIT_WAIT: Duration = Duration::from_millis(100);
/// Read buffer size for process output and forwarded connections, in bytes.
pub const STREAM_READ_BYTES: usize = 32 * 1024;
/// How long a process has to read buffered input after its client disconnects.
pub const STDIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum port-forward connections across all clients. One stream can carry a thousand, and each
/// uses a file descriptor.
pub const MAX_FORWARDED_CONNECTIONS: usize = 4096;
/// How long a forwarded connection stays open for the client after the Pod closes its side.
pub const PORT_LINGER: Duration = Duration::from_secs(1);
/// How long a worker waits for its terminal status to appear in the watch before using its own copy
/// of the Pod.
pub const TERMINAL_STATUS_WATCH_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum files in a Pod's only volume for it to be written inline on an async thread.
pub const MAX_INLINE_FILES: usize = 4;
/// Maximum bytes per file written inline.
pub const MAX_INLINE_FILE_BYTES: usize = 16 << 10;
/// How often the CDI spec directories are read.
pub const CDI_RELOAD_PERIOD: Duration = Duration::from_secs(2);
/// How often NVIDIA's driver is asked for its GPUs until it has reported some.
pub const NVML_RETRY_PERIOD: Duration = Duration::from_secs(30);
/// How long that driver has to answer. The first call initializes every GPU.
pub const NVML_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a CDI spec file. Larger files are skipped.
pub const MAX_CDI_SPEC_BYTES: u64 = 4 << 20;
/// How long a container start waits for other Pods to release devices before it backs off. Exceeds
/// the grace period of a force-deleted Pod.
pub const DEVICE_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a container start checks whether another agent has released devices.
pub const DEVICE_LOCK_POLL_PERIOD: Duration = Duration::from_millis(100);
