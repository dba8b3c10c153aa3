//! The share of the host that this process was given, by a container, Slurm or systemd (ADR 0071).

use std::{
    collections::BTreeMap,
    fs,
    num::NonZero,
    path::{Path, PathBuf},
};

use crate::{
    host::cgroup::{self, CgroupLayout},
    mounts,
};

/// Cgroup v1 writes "no limit" as a number above this.
const MAX_MEMORY_LIMIT: u64 = 1 << 62;

/// Returns the least number of CPUs that the affinity mask, the cgroups and Slurm allow.
pub fn count_cpus() -> u64 {
    let cpus = std::thread::available_parallelism().map_or(1, NonZero::get) as u64;
    read_variable("SLURM_CPUS_ON_NODE").map_or(cpus, |allowed| allowed.min(cpus))
}

/// Returns the least number of bytes that the cgroups and Slurm allow Pods, if there is a limit.
pub fn read_memory_limit() -> Option<u64> {
    let cgroups = EnclosingCgroups::read();
    let around_pods = cgroups.list("memory").filter(|directory| !is_own_service(directory));
    around_pods.filter_map(read_cgroup_limit).chain(compute_slurm_memory(read_variable)).min()
}

/// Returns a positive number. Slurm uses 0 for "all of it".
fn read_variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok().filter(|number| *number > 0)
}

/// A job that another job has submitted can have both variables, which are in MiB.
fn compute_slurm_memory(read: impl Fn(&str) -> Option<u64>) -> Option<u64> {
    let for_cpus = read("SLURM_MEM_PER_CPU").zip(read("SLURM_CPUS_ON_NODE"));
    let for_cpus = for_cpus.map(|(mebibytes, cpus)| mebibytes.saturating_mul(cpus));
    let mebibytes = for_cpus.into_iter().chain(read("SLURM_MEM_PER_NODE")).min()?;
    Some(mebibytes.saturating_mul(1 << 20))
}

/// The directories of this process's cgroup and its ancestors, innermost first, by v1 controller or
/// [`cgroup::UNIFIED`].
pub struct EnclosingCgroups(BTreeMap<String, Vec<PathBuf>>);

impl EnclosingCgroups {
    /// Finds none if `/proc` or the cgroups are not mounted.
    pub fn read() -> Self {
        Self::parse_own(&mounts::read_mountinfo().unwrap_or_default())
    }

    pub(crate) fn parse_own(mountinfo: &str) -> Self {
        let layout = cgroup::parse_layout(mountinfo);
        let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::parse(&layout.unwrap_or(CgroupLayout::Absent), &memberships)
    }

    fn parse(mounted: &CgroupLayout, memberships: &str) -> Self {
        let mut paths = match mounted {
            CgroupLayout::V1 { .. } => cgroup::parse_memberships(memberships),
            _ => BTreeMap::new(),
        };
        paths.insert(cgroup::UNIFIED.into(), cgroup::parse_original_v2_path(memberships).into());
        let list_directories = |(controller, path): (String, String)| {
            let ancestors = Path::new(&path).ancestors().filter_map(Path::to_str);
            let directories = ancestors.filter_map(|path| mounted.directory(&controller, path));
            // A container may have only its own cgroup mounted.
            let directories = directories.filter(|directory| directory.exists()).collect();
            (controller, directories)
        };
        Self(paths.into_iter().map(list_directories).collect())
    }

    fn list(&self, controller: &str) -> impl Iterator<Item = &Path> {
        let directories = self.0.get(controller).or(self.0.get(cgroup::UNIFIED));
        directories.into_iter().flatten().map(PathBuf::as_path)
    }

    /// Returns the least limit on this process's memory, in bytes.
    pub fn read_memory_limit(&self) -> Option<u64> {
        self.list("memory").filter_map(read_cgroup_limit).min()
    }

    /// Moves each root of `layout` down to the innermost cgroup that Pods must not leave.
    pub(crate) fn confine(&self, layout: &mut CgroupLayout) {
        let descend = |controller: &str, root: &mut PathBuf| {
            let mut below = self.list(controller).filter(|path| path.starts_with(&*root));
            if let Some(directory) = below.find(|directory| is_confining(directory)) {
                *root = directory.to_owned();
            }
        };
        match layout {
            CgroupLayout::V2 { root } => descend(cgroup::UNIFIED, root),
            CgroupLayout::V1 { controllers } => {
                controllers.iter_mut().for_each(|(controller, root)| descend(controller, root));
            }
            CgroupLayout::Absent => {}
        }
    }
}

fn is_confining(directory: &Path) -> bool {
    let path = directory.to_string_lossy();
    // Slurm also finds a job's processes, and assigns its devices, through cgroups.
    // Since version 26.05, only the directory of a step has a fixed name.
    let is_slurm_job =
        path.contains("slurm") && (path.contains("/job_") || path.contains("/step_"));
    let has_quota = read_number(directory, ["cpu.max", "cpu.cfs_quota_us"]).is_some();
    let has_limit = has_quota || read_cgroup_limit(directory).is_some();
    is_slurm_job || (has_limit && !is_own_service(directory))
}

/// The limits of piecework's systemd units are for the server. Pods inside would block a restart.
fn is_own_service(directory: &Path) -> bool {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("piecework") && name.ends_with(".service")
}

fn read_cgroup_limit(directory: &Path) -> Option<u64> {
    read_number(directory, ["memory.max", "memory.limit_in_bytes"])
        .filter(|bytes| *bytes < MAX_MEMORY_LIMIT)
}

/// Reads the first word of the v2 or the v1 file. Returns `None` for `max` and `-1`.
fn read_number(directory: &Path, files: [&str; 2]) -> Option<u64> {
    let text = files.iter().find_map(|file| fs::read_to_string(directory.join(file)).ok())?;
    text.split_whitespace().next()?.parse().ok()
}

/// Recognizes the OOM kill of a program that has no memory cgroup of its own.
#[derive(Clone)]
pub struct SharedOomCounter {
    file: PathBuf,
    kills: u64,
}

impl SharedOomCounter {
    /// Returns `None` if this process is in no memory cgroup.
    pub fn open() -> Option<Self> {
        let cgroups = EnclosingCgroups::read();
        let mut files = cgroups.list("memory").flat_map(|directory| {
            ["memory.events", "memory.oom_control"].map(|name| directory.join(name))
        });
        let mut counter = Self { file: files.find(|file| file.exists())?, kills: 0 };
        counter.has_killed(0);
        Some(counter)
    }

    /// Returns whether a program died of SIGKILL, and the kernel has killed for lack of memory
    /// since the last call.
    pub fn has_killed(&mut self, exit_code: i32) -> bool {
        let kills = cgroup::parse_oom_kills(&fs::read_to_string(&self.file).unwrap_or_default());
        kills > std::mem::replace(&mut self.kills, kills) && exit_code == 128 + libc::SIGKILL
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn takes_the_lesser_of_slurms_variables() {
        for (per_node, per_cpu, mebibytes) in [
            (None, None, None),
            (Some(700), None, Some(700)),
            (None, Some(100), Some(400)),
            (Some(700), Some(100), Some(400)),
            (Some(300), Some(100), Some(300)),
        ] {
            let read = |name: &str| match name {
                "SLURM_MEM_PER_NODE" => per_node,
                "SLURM_MEM_PER_CPU" => per_cpu,
                _ => Some(4),
            };
            assert_eq!(compute_slurm_memory(read), mebibytes.map(|size| size << 20));
        }
    }

    #[test]
    fn finds_the_least_limit_and_the_innermost_confining_cgroup() {
        const V1_LIMIT: &str = "a/memory.limit_in_bytes";
        // The membership, the files, the limit and the root of the Pods' cgroups.
        type Row<'a> = (&'a str, &'a [(&'a str, &'a str)], Option<u64>, &'a str);
        let rows: [Row; 10] = [
            ("0::/a/b", &[("a/b/memory.max", "max"), ("a/b/cpu.max", "max 100000")], None, ""),
            ("0::/a/b", &[("a/b/memory.max", "max"), ("a/memory.max", "500")], Some(500), "a"),
            ("0::/a/b", &[("a/b/memory.max", "900"), ("a/memory.max", "500")], Some(500), "a/b"),
            ("0::/a/piecework-server", &[("a/cpu.max", "50000 100000")], None, "a"),
            ("0::/slurm/job_1/t", &[("slurm/job_1/t/tasks", "")], None, "slurm/job_1/t"),
            ("0::/slurm/sEK/step_0", &[("slurm/sEK/step_0/tasks", "")], None, "slurm/sEK/step_0"),
            ("0::/piecework.service", &[("piecework.service/memory.max", "5")], Some(5), ""),
            ("4:memory:/a", &[(V1_LIMIT, "9223372036854771712\n")], None, ""),
            ("4:memory:/a/b", &[(V1_LIMIT, "600\n")], Some(600), "a"),
            ("4:memory:/docker/a", &[("memory.limit_in_bytes", "700\n")], Some(700), ""),
        ];
        for (membership, files, limit, expected) in rows {
            let mount = tempfile::tempdir().unwrap();
            for (name, content) in files {
                let path = mount.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, content).unwrap();
            }
            let root = mount.path().to_owned();
            let mut layout = match membership.starts_with('0') {
                true => CgroupLayout::V2 { root },
                false => CgroupLayout::V1 { controllers: [("memory".into(), root)].into() },
            };
            let cgroups = EnclosingCgroups::parse(&layout, membership);
            assert_eq!(cgroups.read_memory_limit(), limit, "{files:?}");
            cgroups.confine(&mut layout);
            assert_eq!(layout.directories("/"), [mount.path().join(expected)], "{files:?}");
        }
    }
}
