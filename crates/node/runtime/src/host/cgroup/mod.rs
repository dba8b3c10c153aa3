//! Cgroup layouts (v1, hybrid and v2) and the mapping from resource limits to cgroup files.
//!
//! This module is pure. [`hierarchy`] does the I/O.

pub mod allocation;
pub(crate) mod device_filter;
pub mod hierarchy;
pub mod huge_pages;
pub(crate) mod usage;
mod v2;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use crate::{
    Resources,
    mounts::{self, MountEntry},
};

/// The CFS quota period, the default of both the kernel and Kubernetes.
pub const CPU_PERIOD_MICROS: u64 = 100_000;

/// How cgroups are mounted on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CgroupLayout {
    /// The unified hierarchy.
    V2 { root: PathBuf },
    /// Mount points by controller or hierarchy name (`name=systemd`). In the hybrid layout,
    /// [`UNIFIED`] is the v2 hierarchy, which has no controllers.
    V1 { controllers: BTreeMap<String, PathBuf> },
    /// No writable cgroups. Containers run without limits and are terminated through their PID
    /// namespace.
    Absent,
}

/// A value to write to a cgroup interface file.
#[derive(Debug, PartialEq, Eq)]
pub struct LimitFile {
    pub controller: &'static str,
    pub file: &'static str,
    pub value: String,
    /// The limit is skipped if the kernel lacks the file, for example without swap accounting.
    pub optional: bool,
}

/// Parses `/proc/self/mountinfo`. Returns `None` if there is no usable cgroup mount.
pub fn parse_layout(mountinfo: &str) -> Option<CgroupLayout> {
    let mut controllers = BTreeMap::new();
    let mut unified = None;
    for MountEntry { mount_point, kind, options, .. } in mounts::parse(mountinfo) {
        match &*kind {
            "cgroup2" => unified = unified.or(Some(mount_point)),
            "cgroup" => {
                for option in options
                    .split(',')
                    .filter(|option| V1_CONTROLLERS.contains(option) || option.starts_with("name="))
                {
                    controllers.entry(option.to_owned()).or_insert_with(|| mount_point.clone());
                }
            }
            _ => {}
        }
    }
    // A v2 host may also have a special-purpose v1 hierarchy. For example, VPN clients mount
    // `net_cls`.
    match unified {
        Some(root) if !controllers.keys().any(|name| is_per_container(name)) => {
            Some(CgroupLayout::V2 { root })
        }
        Some(root) => {
            controllers.insert(UNIFIED.to_owned(), root);
            Some(CgroupLayout::V1 { controllers })
        }
        None if controllers.keys().any(|name| V1_CONTROLLERS.contains(&name.as_str())) => {
            Some(CgroupLayout::V1 { controllers })
        }
        None => None,
    }
}

/// The key of the v2 hierarchy in [`CgroupLayout::V1`].
pub const UNIFIED: &str = "unified";

/// Controllers that may appear as options of a v1 cgroup mount.
pub const V1_CONTROLLERS: &[&str] = &[
    "cpu",
    "cpuacct",
    "cpuset",
    "memory",
    "devices",
    "freezer",
    "net_cls",
    "blkio",
    "perf_event",
    "net_prio",
    "hugetlb",
    "pids",
    "rdma",
    "misc",
    "dmem",
    "debug",
];
/// The v1 controllers with per-container accounting or limits. In all other hierarchies,
/// unprivileged containers share one cgroup (see `shared`). If they stayed in the host's cgroup,
/// one that mounts the hierarchy could freeze the host.
const V1_PER_CONTAINER: &[&str] = &["cpu", "cpuacct", "hugetlb", "memory", "pids"];
/// The v1 controllers mounted read-only in containers, where language runtimes discover their
/// limits.
pub const V1_VISIBLE: &[&str] = &["cpu", "cpuacct", "cpuset", "memory", "pids"];
/// The v2 controllers enabled for every container, in `cgroup.subtree_control` syntax.
pub const V2_CONTROLLERS: &str = "+cpu +memory +pids";

/// Returns whether each container gets its own cgroup for this v1 controller.
pub fn is_per_container(controller: &str) -> bool {
    V1_PER_CONTAINER.contains(&controller)
}

impl CgroupLayout {
    /// Returns the directories of the cgroup `path` in the shared hierarchies.
    pub fn shared_directories(&self, path: &str) -> impl Iterator<Item = PathBuf> {
        V1_CONTROLLERS
            .iter()
            .filter(|controller| self.is_shared(controller))
            .filter_map(|controller| self.directory(controller, path))
    }

    /// Returns the directories of the cgroup `path` in all hierarchies.
    pub fn directories(&self, path: &str) -> Vec<PathBuf> {
        let relative = path.trim_start_matches('/');
        match self {
            CgroupLayout::Absent => Vec::new(),
            CgroupLayout::V2 { root } => vec![root.join(relative)],
            CgroupLayout::V1 { controllers } => {
                let mut directories: Vec<PathBuf> =
                    controllers.values().map(|root| root.join(relative)).collect();
                directories.sort();
                directories.dedup();
                directories
            }
        }
    }

    /// Returns the directory that holds `controller`'s files for `path`.
    pub fn directory(&self, controller: &str, path: &str) -> Option<PathBuf> {
        let relative = path.trim_start_matches('/');
        match self {
            CgroupLayout::Absent => None,
            CgroupLayout::V2 { root } => Some(root.join(relative)),
            CgroupLayout::V1 { controllers } => {
                controllers.get(controller).map(|root| root.join(relative))
            }
        }
    }

    /// Returns whether unprivileged containers share one cgroup for this controller.
    ///
    /// They do not if it is co-mounted with a per-container controller, or if there is no
    /// per-container hierarchy in which to find a container's processes.
    pub fn is_shared(&self, controller: &str) -> bool {
        let CgroupLayout::V1 { controllers } = self else { return false };
        let mut per_container_roots = controllers
            .iter()
            .filter(|(name, _)| is_per_container(name))
            .map(|(_, root)| root)
            .peekable();
        match controllers.get(controller) {
            Some(root) => {
                per_container_roots.peek().is_some()
                    && per_container_roots.all(|other| other != root)
            }
            None => false,
        }
    }

    /// Returns whether any hierarchy is shared.
    pub fn has_shared(&self) -> bool {
        matches!(
            self,
            CgroupLayout::V1 { controllers } if controllers.keys().any(
                |controller| self.is_shared(controller)
            )
        )
    }

    /// Returns the mount point of the v2 hierarchy, including in the hybrid layout.
    pub fn unified_root(&self) -> Option<&Path> {
        match self {
            CgroupLayout::V2 { root } => Some(root),
            CgroupLayout::V1 { controllers } => controllers.get(UNIFIED).map(PathBuf::as_path),
            CgroupLayout::Absent => None,
        }
    }

    /// Returns whether the v1 devices controller is available. On v2, `records::RunningRecord`
    /// tracks this per container.
    pub fn restricts_devices(&self) -> bool {
        matches!(self, CgroupLayout::V1 { controllers } if controllers.contains_key("devices"))
    }

    /// Returns the writes that enforce `resources`, in order. `leaf` is true for a container and
    /// false for a Pod.
    pub fn build_limit_files(&self, resources: &Resources, leaf: bool) -> Vec<LimitFile> {
        let mut files = Vec::new();
        if *self == CgroupLayout::Absent {
            return files;
        }
        let mut put = |controller, file, value: String, optional| {
            files.push(LimitFile { controller, file, value, optional })
        };
        let v2 = matches!(self, CgroupLayout::V2 { .. });
        if let Some(shares) = resources.cpu_shares {
            if v2 {
                put("cpu", "cpu.weight", shares_to_weight(shares).to_string(), false);
            } else {
                put("cpu", "cpu.shares", shares.max(2).to_string(), false);
            }
        }
        if let Some(quota) = resources.cpu_quota_micros.filter(|quota| *quota > 0) {
            if v2 {
                put("cpu", "cpu.max", format!("{quota} {CPU_PERIOD_MICROS}"), false);
            } else {
                put("cpu", "cpu.cfs_period_us", CPU_PERIOD_MICROS.to_string(), false);
                put("cpu", "cpu.cfs_quota_us", quota.to_string(), false);
            }
        }
        if let Some(limit) = resources.memory_limit_bytes.filter(|limit| *limit > 0) {
            if v2 {
                put("memory", "memory.max", limit.to_string(), false);
                put("memory", "memory.swap.max", "0".into(), true);
            } else {
                put("memory", "memory.limit_in_bytes", limit.to_string(), false);
                put("memory", "memory.memsw.limit_in_bytes", limit.to_string(), true);
            }
        }
        if v2 && leaf {
            // Like the kubelet since 1.28, make an OOM kill terminate the whole container.
            put("memory", "memory.oom.group", "1".into(), true);
        }
        if let Some(limit) = resources.pids_limit.filter(|limit| *limit > 0) {
            put("pids", "pids.max", limit.to_string(), false);
        }
        files
    }

    /// Returns the file that holds the `oom_kill` counter.
    pub fn oom_file(&self, path: &str) -> Option<PathBuf> {
        let file = match self {
            CgroupLayout::V2 { .. } => "memory.events",
            CgroupLayout::V1 { .. } | CgroupLayout::Absent => "memory.oom_control",
        };
        Some(self.directory("memory", path)?.join(file))
    }
}

/// Parses `/proc/PID/cgroup` into cgroup paths by v1 controller.
pub fn parse_memberships(content: &str) -> BTreeMap<String, String> {
    let mut memberships = BTreeMap::new();
    for line in content.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        if let (Some(controllers), Some(path)) = (fields.next(), fields.next()) {
            memberships.extend(
                controllers
                    .split(',')
                    .filter(|name| !name.is_empty())
                    .map(|name| (name.to_owned(), path.to_owned())),
            );
        }
    }
    memberships
}

/// The leaf under a delegated cgroup that holds the server's own processes.
pub const V2_SERVER_LEAF: &str = "piecework-server";

/// Returns the v2 cgroup that this process was started in, given its `/proc/PID/cgroup`.
pub fn parse_original_v2_path(content: &str) -> &str {
    let path = content.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    path.strip_suffix(V2_SERVER_LEAF).map_or(path, |parent| parent.trim_end_matches('/'))
}

/// Returns the v2 path in `/proc/PID/cgroup` starting at `ancestor`, or `None` if the process is
/// outside that cgroup.
pub fn find_v2_path_within<'a>(content: &'a str, ancestor: &str) -> Option<&'a str> {
    let path = content.lines().find_map(|line| line.strip_prefix("0::"))?;
    path.find(ancestor).map(|start| &path[start..])
}

/// Parses the `oom_kill` counter from `memory.events` or `memory.oom_control`.
pub fn parse_oom_kills(content: &str) -> u64 {
    content
        .lines()
        .filter_map(|line| line.split_once(' '))
        .find(|(key, _)| *key == "oom_kill")
        .and_then(|(_, count)| count.trim().parse().ok())
        .unwrap_or(0)
}

/// Converts v1 shares (2 to 262144) to a v2 weight (1 to 10000) as OCI runtimes do (KEP-2254).
fn shares_to_weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9_999 / 262_142
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const HYBRID: &str = "\
28 22 0:25 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755
29 28 0:26 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct
30 28 0:27 / /sys/fs/cgroup/memory rw shared:9 - cgroup cgroup rw,memory
31 28 0:28 / /sys/fs/cgroup/pids rw - cgroup cgroup rw,pids
32 28 0:29 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd
33 28 0:30 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw";
    const V2: &str =
        "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    #[test]
    fn parses_layouts() {
        let hybrid = parse_layout(HYBRID).unwrap();
        assert_eq!(
            hybrid.directories("/piecework/r/p"),
            ["cpu,cpuacct", "memory", "pids", "systemd", "unified"]
                .map(|name| PathBuf::from(format!("/sys/fs/cgroup/{name}/piecework/r/p")))
        );
        assert_eq!(hybrid.unified_root(), Some(Path::new("/sys/fs/cgroup/unified")));
        assert_eq!(
            hybrid.oom_file("/a"),
            Some("/sys/fs/cgroup/memory/a/memory.oom_control".into())
        );
        let v2 = parse_layout(V2).unwrap();
        assert_eq!(v2, CgroupLayout::V2 { root: "/sys/fs/cgroup".into() });
        let with_classes =
            format!("{V2}\n31 30 0:27 / /sys/fs/cgroup/net_cls rw - cgroup cgroup rw,net_cls");
        assert_eq!(
            parse_layout(&with_classes).unwrap(),
            v2,
            "a net_cls mount should not make the layout hybrid"
        );
        assert_eq!(
            parse_layout("1 2 0:3 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd"),
            None
        );
        assert_eq!(v2.oom_file("/a"), Some("/sys/fs/cgroup/a/memory.events".into()));
        assert!(!hybrid.restricts_devices() && !v2.restricts_devices());
        let with_devices =
            parse_layout("1 2 0:3 / /sys/fs/cgroup/devices rw - cgroup cgroup rw,devices").unwrap();
        assert!(with_devices.restricts_devices());
        assert_eq!(parse_layout("1 2 0:3 / / rw - ext4 /dev/vda rw"), None);
        assert!(
            CgroupLayout::Absent.directories("/a").is_empty()
                && CgroupLayout::Absent.oom_file("/a").is_none()
        );
    }

    #[test]
    fn detects_shared_hierarchies() {
        for (mounts, expected) in [
            ("cpu,cpuacct cpuset devices memory", "cpuset devices"),
            ("cpuset,cpu devices", "devices"),
            ("cpuset devices freezer", ""),
            (
                "memory freezer net_cls,net_prio blkio perf_event",
                "freezer net_cls blkio perf_event net_prio",
            ),
        ] {
            let mount = |controllers: &str| {
                format!("1 2 0:3 / /c/{controllers} rw - cgroup cgroup rw,{controllers}\n")
            };
            let layout = parse_layout(&mounts.split(' ').map(mount).collect::<String>()).unwrap();
            let shared: Vec<&str> =
                V1_CONTROLLERS.iter().copied().filter(|name| layout.is_shared(name)).collect();
            assert_eq!(shared.join(" "), expected, "{mounts}");
        }
        assert!(
            !parse_layout(V2).unwrap().is_shared("cpuset")
                && !CgroupLayout::Absent.is_shared("devices")
        );
        let hybrid = parse_layout(HYBRID).unwrap();
        assert!(
            ["name=systemd", UNIFIED].iter().all(|name| hybrid.is_shared(name))
                && !hybrid.is_shared("memory")
        );
        assert!(hybrid.has_shared() && !parse_layout(V2).unwrap().has_shared());
    }

    #[test]
    fn maps_limits_to_files() {
        let all_limits = Resources {
            cpu_shares: Some(512),
            cpu_quota_micros: Some(50_000),
            memory_limit_bytes: Some(1 << 20),
            pids_limit: Some(7),
            oom_score_adj: Some(5),
            ..Resources::default()
        };
        let no_limits = Resources::default();
        let invalid = Resources {
            cpu_quota_micros: Some(-1),
            memory_limit_bytes: Some(0),
            pids_limit: Some(0),
            ..no_limits.clone()
        };
        let rows: &[(&str, &Resources, bool, &str)] = &[
            (
                HYBRID,
                &all_limits,
                true,
                "cpu.shares=512 cpu.cfs_period_us=100000 cpu.cfs_quota_us=50000 \
                 memory.limit_in_bytes=1048576 memory.memsw.limit_in_bytes=1048576? pids.max=7",
            ),
            (
                V2,
                &all_limits,
                false,
                "cpu.weight=20 cpu.max=50000 100000 memory.max=1048576 memory.swap.max=0? \
                 pids.max=7",
            ),
            (
                V2,
                &all_limits,
                true,
                "cpu.weight=20 cpu.max=50000 100000 memory.max=1048576 memory.swap.max=0? \
                 memory.oom.group=1? pids.max=7",
            ),
            (V2, &no_limits, true, "memory.oom.group=1?"),
            (HYBRID, &no_limits, true, ""),
            (HYBRID, &invalid, false, ""),
        ];
        for (mounts, resources, leaf, expected) in rows {
            assert!(CgroupLayout::Absent.build_limit_files(resources, *leaf).is_empty());
            let files = parse_layout(mounts).unwrap().build_limit_files(resources, *leaf);
            let text: Vec<String> = files
                .iter()
                .map(|f| format!("{}={}{}", f.file, f.value, if f.optional { "?" } else { "" }))
                .collect();
            assert_eq!(text.join(" "), *expected);
        }
    }

    #[test]
    fn parses_v1_memberships() {
        let memberships = parse_memberships(
            "3:memory:/a/b:c\n2:cpu,cpuacct:/\n1:name=systemd:/init.scope\n0::/unified\nnonsense\n",
        );
        let text: Vec<String> =
            memberships.iter().map(|(name, path)| format!("{name} {path}")).collect();
        assert_eq!(text, ["cpu /", "cpuacct /", "memory /a/b:c", "name=systemd /init.scope"]);
    }

    #[test]
    fn finds_original_v2_path() {
        for (content, expected) in [
            (
                "0::/user.slice/user-1000.slice/user@1000.service/app.slice/piecework.service\n",
                "/user.slice/user-1000.slice/user@1000.service/app.slice/piecework.service",
            ),
            ("3:memory:/a\n0::/b.service/piecework-server\n", "/b.service"),
            ("0::/\n", "/"),
            ("", "/"),
        ] {
            assert_eq!(parse_original_v2_path(content), expected, "{content}");
        }
    }

    #[test]
    fn finds_nested_container_cgroup() {
        for (content, expected) in [
            ("0::/piecework/r/p/c\n", Some("/piecework/r/p/c")),
            // Nested Docker and systemd move into child cgroups.
            ("0::/piecework/r/p/c/init\n", Some("/piecework/r/p/c/init")),
            (
                "1:net_cls:/\n0::/user.slice/user@1000.service/piecework/r/p/c/init.scope\n",
                Some("/piecework/r/p/c/init.scope"),
            ),
            ("0::/system.slice/other.service\n", None),
            ("", None),
        ] {
            assert_eq!(find_v2_path_within(content, "/piecework/r/p/c"), expected, "{content}");
        }
    }

    #[test]
    fn weights_and_kill_counts() {
        for (shares, expected) in
            [(0, 1), (2, 1), (1024, 39), (262_144, 10_000), (u64::MAX, 10_000)]
        {
            assert_eq!(shares_to_weight(shares), expected, "{shares}");
        }
        for (content, expected) in [
            ("oom_kill_disable 0\nunder_oom 0\noom_kill 3\n", 3),
            ("low 0\noom 1\noom_kill 1\n", 1),
            ("", 0),
        ] {
            assert_eq!(parse_oom_kills(content), expected);
        }
    }
}
