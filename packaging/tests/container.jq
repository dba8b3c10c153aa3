# The runc configuration for scripts/test-dist: systemd, with the privileges to run containers.
def mount($type; $destination; $options): {$type, source: $type, $destination, $options};

($capabilities | ascii_upcase | split(",") | map("CAP_" + .)) as $all
| {
  ociVersion: "1.0.2",
  root: {path: "rootfs"},
  process: {
    args: ["/lib/systemd/systemd"],
    cwd: "/srv",
    env: ["PATH=/usr/local/bin:/usr/sbin:/usr/bin", "container=runc"],
    capabilities: {bounding: $all, effective: $all, permitted: $all}
  },
  mounts: [
    mount("proc"; "/proc"; []),
    mount("tmpfs"; "/dev"; ["mode=755"]),
    mount("devpts"; "/dev/pts"; ["newinstance", "ptmxmode=0666"]),
    mount("sysfs"; "/sys"; []),
    mount("cgroup"; "/sys/fs/cgroup"; []),
    # Rootless containers can mount /proc only if there is one without read-only parts.
    mount("proc"; "/mnt/proc"; [])
  ],
  linux: {
    namespaces: [{type: ("cgroup", "ipc", "mount", "network", "pid", "uts")}],
    cgroupsPath: $cgroup,
    # systemd would change these for the whole host.
    readonlyPaths: ["/proc/sys/fs", "/proc/sys/kernel"],
    devices: [{path: "/dev/net/tun", type: "c", major: 10, minor: 200, fileMode: 438}],
    resources: {devices: [{allow: true, access: "rwm"}]}
  }
}
