//! A machine that can lose power: PID and mount namespaces with ext4 on a loop device.
//!
//! Its processes, mounts and loop device end with its first process, which ends with the driver.

use std::{
    fs::{self, File},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::{
    errno::Errno,
    fcntl::{FallocateFlags, fallocate},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework_runtime::state::directories::Directories;
use tokio::{
    io::AsyncReadExt,
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::wait::STALL_TIMEOUT;

pub const POLL_PERIOD: Duration = Duration::from_millis(25);
const DISK_BYTES: u64 = 256 << 20;
const BLOCK_BYTES: i64 = 4096;

/// The first boot has the host's ID, because `--host` selects the node by the ID of its client.
const INIT: &str = r#"
mount -o loop,noinit_itable "$0.img" "$0"
if [ -e "$0.boot" ]; then mount --bind "$0.boot" /proc/sys/kernel/random/boot_id; fi
cat /proc/sys/kernel/random/uuid >"$0.boot"
echo
cat
exit
"#;

pub struct Machine {
    mount_point: PathBuf,
    boot: Option<Boot>,
}

struct Boot {
    unshare: Child,
    init: Pid,
    /// Keeps the filesystem from being unmounted, and so flushed, when the processes end.
    disk: File,
}

impl Boot {
    fn disk_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.disk.as_raw_fd()).into()
    }
}

impl Machine {
    /// Formats the disk of a machine that is still off.
    pub async fn create(mount_point: PathBuf) -> Result<Self> {
        fs::create_dir(&mount_point)?;
        let image = mount_point.with_extension("img");
        File::create(&image)?.set_len(DISK_BYTES)?;
        execute(Command::new("mke2fs").args(["-q", "-text4", "-b4096", "-m0"]).arg(image)).await?;
        Ok(Self { mount_point, boot: None })
    }

    pub async fn power_on(&mut self) -> Result<()> {
        let mut unshare = Command::new("unshare")
            .args(["--pid", "--kill-child", "--mount-proc", "bash", "-ec", INIT])
            .arg(&self.mount_point)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("failed to run unshare")?;
        let mut output = unshare.stdout.take().context("stdout is not piped")?;
        output.read_u8().await.context("failed to mount a loop device")?;
        let init = find_child(unshare.id().context("unshare has exited")?)?;
        let disk = File::open(format!("/proc/{init}/root{}", self.mount_point.display()))?;
        self.boot = Some(Boot { unshare, init, disk });
        Ok(())
    }

    /// Kills every process, and discards what they have not synced.
    pub async fn power_off(&mut self) -> Result<()> {
        let Some(mut boot) = self.boot.take() else { return Ok(()) };
        // This closes the input of the first process.
        boot.unshare.wait().await?;
        let data = boot.disk_path().join("data");
        // Temporary servers have their runtimes one level down.
        let roots =
            list_directories(&data).into_iter().chain([data]).map(|path| path.join("runtime"));
        let runtimes = Vec::from_iter(roots.filter(|root| root.exists()).map(Directories::new));
        shut_down(boot.disk)?;
        for runtime in &runtimes {
            remove_kernel_state(runtime).await;
        }
        timeout(STALL_TIMEOUT, self.wait_detached())
            .await
            .context("the loop device is still in use")?
    }

    /// Until the loop device is detached, `mount` would return the filesystem that was shut down.
    async fn wait_detached(&self) -> Result<()> {
        let image = self.mount_point.with_extension("img");
        while !execute(Command::new("losetup").arg("-j").arg(&image)).await?.is_empty() {
            sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    /// Returns a command whose child runs `program` on this machine. See [`kill_child`].
    pub fn enter(&self, program: &Path, directory: &Path) -> Result<Command> {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--pid", &format!("--target={}", self.boot()?.init)]);
        command.args(["env", "-C"]).arg(directory).arg(program);
        Ok(command)
    }

    /// Returns the flag that selects the data directory, for a process of this machine.
    pub fn data_flag(&self) -> String {
        format!("--data-dir={}/data", self.mount_point.display())
    }

    /// Returns the path at which the driver can read the server's kubeconfig.
    pub fn kubeconfig(&self) -> Result<PathBuf> {
        Ok(self.boot()?.disk_path().join("data/kubeconfig"))
    }

    /// Takes all but `free_bytes` of the disk, until the returned file is closed.
    pub fn fill_disk(&self, free_bytes: u64) -> Result<File> {
        let path = self.boot()?.disk_path().join("filler");
        let filler = File::create(&path)?;
        fs::remove_file(path)?;
        let mut size = 0;
        let mut chunk = DISK_BYTES.cast_signed();
        while chunk >= BLOCK_BYTES {
            match fallocate(&filler, FallocateFlags::empty(), size, chunk) {
                Ok(()) => size += chunk,
                Err(Errno::ENOSPC) => chunk /= 2,
                Err(error) => return Err(error).context("failed to fill the disk"),
            }
        }
        filler.set_len(size.cast_unsigned().saturating_sub(free_bytes))?;
        Ok(filler)
    }

    fn boot(&self) -> Result<&Boot> {
        self.boot.as_ref().context("the machine is off")
    }
}

/// Runs a command that must succeed, and returns its output.
pub async fn execute(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.stdin(Stdio::null()).output().await;
    let output = output.with_context(|| format!("failed to run {:?}", command.as_std()))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{:?}: {}", command.as_std(), stderr.trim());
    Ok(output.stdout)
}

/// Kills the program of [`Machine::enter`]. Its parent then ends with the same signal.
pub fn kill_child(parent: u32) -> Result<()> {
    Ok(kill(find_child(parent)?, Signal::SIGKILL)?)
}

fn find_child(parent: u32) -> Result<Pid> {
    let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"))?;
    Ok(Pid::from_raw(children.trim().parse().ok().context("the process has exited by itself")?))
}

#[allow(unsafe_code)]
fn shut_down(disk: File) -> Result<()> {
    const EXT4_IOC_SHUTDOWN: libc::Ioctl = libc::_IOR::<u32>(b'X' as u32, 125);
    const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;
    // SAFETY: The descriptor is open, and the call only reads one `u32` from the pointer.
    let result =
        unsafe { libc::ioctl(disk.as_raw_fd(), EXT4_IOC_SHUTDOWN, &EXT4_GOING_FLAGS_NOLOGFLUSH) };
    Errno::result(result).context("failed to shut down the filesystem")?;
    Ok(())
}

/// Removes what a real reboot would, if it exists.
async fn remove_kernel_state(runtime: &Directories) {
    let top = PathBuf::from("/sys/fs/cgroup");
    for hierarchy in list_directories(&top).into_iter().chain([top]) {
        for cgroup in [runtime.cgroup_root(), runtime.cgroup_shared()] {
            remove_cgroup(&hierarchy.join(cgroup.trim_start_matches('/')));
        }
    }
    execute(Command::new("ip").args(["link", "delete", &runtime.bridge()])).await.ok();
}

fn remove_cgroup(path: &Path) {
    for child in list_directories(path) {
        remove_cgroup(&child);
    }
    fs::remove_dir(path).ok();
}

fn list_directories(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}
