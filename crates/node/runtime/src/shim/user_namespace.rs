//! Runs a container in its Pod's user namespace (`hostUsers: false`).
//!
//! The root filesystem is assembled with the host's privileges, and the namespace is entered last.
//! Layers and volumes are idmapped, so files on disk have the owners that the container sees.
//!
//! A container that is confined to an account has a namespace of its own instead, in which its user
//! is that account (ADR 0057).

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::prctl,
    unistd::{self, Gid, Uid},
};
use rustix::{fs::FileType, thread};

use super::{
    control,
    process::{
        child::{self, Child},
        user,
    },
    stdio::InstalledStdio,
};
use crate::{
    Error,
    account::{self, PodAccount},
    error::Context as _,
    host::{id_map::IdMap, namespaces::USER},
    state::{id_ranges, records::StartIntent},
    sys::{self, mount},
};

/// An open user namespace of a Pod or container.
pub struct UserNamespace {
    /// The namespace, or a pidfd for a process in it.
    file: File,
    pub(super) uids: IdMap,
    pub(super) gids: IdMap,
    /// With an account, its groups and the container's, as host IDs. The account's are not mapped,
    /// so they cannot be set from inside.
    host_groups: Vec<Gid>,
}

impl UserNamespace {
    /// Opens the container's user namespace, if it has one. `running` is a pidfd for its init
    /// process, unless that is yet to start.
    pub(super) fn open(
        intent: &StartIntent,
        running: Option<&OwnedFd>,
    ) -> Result<Option<Self>, Error> {
        if let Some(account) = &intent.sandbox.spec.account {
            return Self::open_for_account(intent, account, running).map(Some);
        }
        if !intent.sandbox.spec.own_users {
            return Ok(None);
        }
        let pin = intent.namespaces.iter().find(|(kind, _)| kind == USER);
        let ((_, path), first_host_id) = pin
            .zip(intent.sandbox.first_host_id)
            .ok_or_else(|| Error::Failed("the Pod's user namespace is not recorded".into()))?;
        let file = File::open(path).context(|| format!("open namespace {}", path.display()))?;
        let ids = IdMap { first_host_id, account: None };
        Ok(Some(UserNamespace { file, uids: ids, gids: ids, host_groups: Vec::new() }))
    }

    fn open_for_account(
        intent: &StartIntent,
        account: &PodAccount,
        running: Option<&OwnedFd>,
    ) -> Result<Self, Error> {
        let claims = id_ranges::ACCOUNT_CLAIMS;
        let first_host_id = id_ranges::claim_for_account(Path::new(claims), account.uid)
            .context(|| format!("claim user IDs in {claims}"))?;
        let (uid, gid, groups) = user::resolve_in_layers(&intent.spec)
            .map(|user| (user.uid, user.gid, user.groups))
            .unwrap_or_default();
        let uids = IdMap { first_host_id, account: Some((uid, account.uid)) };
        let gids = IdMap { first_host_id, account: Some((gid, account.gid)) };
        let mut groups: BTreeSet<u32> = groups.iter().filter_map(|id| gids.to_host(*id)).collect();
        groups.extend(&account.groups);
        let file = match running {
            Some(pidfd) => pidfd.try_clone().context(|| "open the user namespace".into())?.into(),
            None => create(uids, gids)?,
        };
        let host_groups = groups.into_iter().map(Gid::from_raw).collect();
        Ok(UserNamespace { file, uids, gids, host_groups })
    }

    /// Returns whether the container's user is an account of the host.
    pub(super) fn has_account(&self) -> bool {
        self.uids.account.is_some()
    }

    pub(super) fn map_mount(&self, tree: &OwnedFd, name: &Path) -> Result<(), Error> {
        let step = || {
            format!(
                "map the IDs of {} (hostUsers: false needs a filesystem with idmapped mounts)",
                name.display()
            )
        };
        let kind = FileType::from_raw_mode(rustix::fs::fstat(tree).context(step)?.st_mode);
        if matches!(kind, FileType::CharacterDevice | FileType::BlockDevice) {
            // The host's devices keep their owners.
            return Ok(());
        }
        let map = |recursive| mount::set_id_mapping(tree.as_fd(), self.file.as_fd(), recursive);
        // If a submount lacks support, the files of submounts appear to belong to nobody.
        map(true).or_else(|_| map(false)).context(step)
    }

    /// Makes the Pod's root user the owner of the files that this process creates from now on.
    pub(super) fn set_file_owner(&self) -> Result<(), Error> {
        let step = || "switch to the Pod's filesystem IDs".into();
        let capabilities = thread::capabilities(None).context(step)?;
        unistd::setfsgid(self.gids.root().into());
        unistd::setfsuid(self.uids.root().into());
        // The change reset both of these.
        prctl::set_dumpable(false).context(step)?;
        thread::set_capabilities(None, capabilities).context(step)
    }

    /// Gives up all privileges on the host, and gets all capabilities in the namespace.
    fn join(&self) -> io::Result<()> {
        let Some(((uid, _), (gid, _))) = self.uids.account.zip(self.gids.account) else {
            setns(&self.file, CloneFlags::CLONE_NEWUSER)?;
            return become_root();
        };
        unistd::setgroups(&self.host_groups)?;
        setns(&self.file, CloneFlags::CLONE_NEWUSER)?;
        // The capabilities remain, because the old IDs were not those of the namespace's root.
        set_ids(uid.into(), gid.into())
    }

    /// Calls `open` in a child that has joined the namespace. It can change the container's own
    /// files, but has only the account's permissions in a host path.
    pub(super) fn open_inside(
        &self,
        open: impl Fn() -> io::Result<OwnedFd>,
    ) -> io::Result<OwnedFd> {
        let (receiver, sender) = UnixStream::pair()?;
        let (pid, _) = sys::process::clone(0, None, &|| {
            let opened = self.join().and_then(|()| open());
            let sent = opened.and_then(|file| control::send_descriptors(&sender, &[file.as_fd()]));
            sent.map_or_else(|error| error.raw_os_error().unwrap_or(libc::EINVAL), |()| 0)
        })?;
        drop(sender);
        match child::reap(pid)? {
            (0, ..) => Ok(control::receive_descriptors(&receiver)?
                .pop()
                .ok_or(io::ErrorKind::UnexpectedEof)?),
            (errno, ..) => Err(io::Error::from_raw_os_error(errno)),
        }
    }
}

/// Installs the standard streams inside a container's root, and joins `users` if there is one.
pub(super) fn enter(
    intent: &StartIntent,
    users: Option<&UserNamespace>,
    install_stdio: impl FnOnce() -> Result<InstalledStdio, Error>,
) -> Result<InstalledStdio, Error> {
    let step = || "join the Pod's user namespace".into();
    // This opens files in `/dev`, which can be links into a host path.
    let streams =
        account::run_as(intent.sandbox.spec.account.as_ref(), install_stdio).context(step)??;
    if let Some(users) = users {
        streams.chown(users.uids.root(), Some(users.gids.root())).context(step)?;
        if users.has_account() {
            // Later it would count against the account's quota of 200 keys.
            sys::process::join_new_session_keyring().context(step)?;
        }
        users.join().context(step)?;
    }
    Ok(streams)
}

/// Creates a user namespace. Root owns it, so an account has no capabilities in it from outside.
fn create(uids: IdMap, gids: IdMap) -> Result<File, Error> {
    let holder = Child::start(0, None, |report| {
        let created = unshare(CloneFlags::CLONE_NEWUSER).map_err(|error| error.to_string());
        match created.and_then(|()| child::die_with_shim(report)) {
            Ok(()) => sys::process::park_forever(None),
            Err(reason) => format!("create a user namespace: {reason}"),
        }
    })?;
    let path = |name| format!("/proc/{}/{name}", holder.pid);
    let file = fs::write(path("uid_map"), uids.to_string())
        .and_then(|()| fs::write(path("gid_map"), gids.to_string()))
        .and_then(|()| File::open(path("ns/user")));
    holder.kill();
    file.context(|| "map the container's user to its account".into())
}

/// Replaces the host's IDs with those of root in the user namespace that was just entered.
pub(crate) fn become_root() -> io::Result<()> {
    unistd::setgroups(&[])?;
    set_ids(Uid::from_raw(0), Gid::from_raw(0))
}

fn set_ids(uid: Uid, gid: Gid) -> io::Result<()> {
    unistd::setresgid(gid, gid, gid)?;
    unistd::setresuid(uid, uid, uid)?;
    Ok(prctl::set_dumpable(false)?)
}
