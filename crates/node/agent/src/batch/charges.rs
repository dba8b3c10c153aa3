//! Notes which claims and images the node stores for each team member, and keeps a download within
//! the member's budget (spec/team.md, "Storage").
//!
//! A node can read a claim only while one of its Pods uses it, so it keeps its own notes. A
//! member's directory has a link to each claim, and an empty file for each image.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::SystemTime,
};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use piecework_batch_api::usage::storage::{self, StorageReport};
use piecework_images::{Error, Meter};
use tokio::sync::Notify;

use crate::{
    context::Context,
    host::{paths::Paths, stats::DiskSpace},
    limits::STORAGE_REPORT_TIMEOUT,
    pod::spec,
    pressure::budget,
};

/// What the workers share with each other and with the disk scanner.
#[derive(Default)]
pub struct Charges {
    /// Notified when a member's Pod is about to write.
    pub started: Notify,
    /// The bytes left for each namespace's downloads in progress.
    remaining: Mutex<BTreeMap<String, Weak<AtomicU64>>>,
}

/// The notes about one member.
pub struct MemberNotes {
    pub namespace: String,
    /// When one of the member's containers last started.
    pub started_at: Option<SystemTime>,
    pub claims: Vec<PathBuf>,
    pub image_ids: Vec<String>,
}

/// Reads the notes of all members, and drops those about deleted claims. Blocking.
pub fn load(paths: &Paths) -> Vec<MemberNotes> {
    let read = |member: fs::DirEntry| MemberNotes {
        namespace: member.file_name().to_string_lossy().into_owned(),
        started_at: member.metadata().and_then(|found| found.modified()).ok(),
        claims: list_claims(&member.path()),
        image_ids: list_entries(&member.path())
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect(),
    };
    list_entries(&paths.members()).map(read).collect()
}

/// Notes that the store is about to count `bytes` that the working directory of `pod` has too.
pub fn note_handover(paths: &Paths, pod: &Pod, bytes: u64) {
    if spec::belongs_to_member(pod) && budget::has_grown(None, bytes) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        // Without the note, the Pod only risks an eviction while its member is over the budget.
        let _ = fs::write(paths.handed_over(uid), bytes.to_string());
    }
}

/// Returns the bytes of the last [`note_handover`] of a Pod.
pub fn read_handover(paths: &Paths, uid: &str) -> u64 {
    fs::read_to_string(paths.handed_over(uid)).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns the targets of the links in `directory`, and removes links that have none. Blocking.
pub fn list_claims(directory: &Path) -> Vec<PathBuf> {
    let follow = |entry: fs::DirEntry| {
        let claim = fs::read_link(entry.path()).ok()?;
        let is_gone = claim.try_exists().is_ok_and(|exists| !exists);
        if is_gone {
            let _ = fs::remove_file(entry.path());
            return None;
        }
        Some(claim)
    };
    list_entries(directory).filter_map(follow).collect()
}

fn list_entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// Notes that a member's Pod is about to write to the disk, and that it uses `claims`. Blocks
/// briefly.
///
/// # Errors
///
/// Fails if the data directory is full or unwritable.
pub fn record_start(context: &Context, pod: &Pod, claims: &[&Path]) -> io::Result<()> {
    let member = context.paths.member(pod.metadata.namespace.as_deref().unwrap_or_default());
    let own = context.paths.claim_links(pod.metadata.uid.as_deref().unwrap_or_default());
    fs::create_dir_all(&member)?;
    for claim in claims {
        fs::create_dir_all(&own)?;
        for directory in [&own, &member] {
            match symlink(claim, directory.join(claim.file_name().unwrap_or_default())) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
    }
    fs::File::open(member)?.set_modified(context.clock.real_now().into())?;
    context.charges.started.notify_one();
    Ok(())
}

/// Asks the server for the members' budgets. Returns `None` if it does not answer.
pub async fn fetch_report(context: &Context) -> Option<StorageReport> {
    let request = hyper::Request::get(storage::PATH).body(Vec::new()).ok()?;
    let response = tokio::time::timeout(STORAGE_REPORT_TIMEOUT, context.client.request(request));
    let log = |error: &kube::Error| tracing::debug!(%error, "failed to read the storage budgets");
    response.await.ok()?.inspect_err(log).ok()
}

/// What a member's image pull or upload may still store. Concurrent ones share it.
#[derive(Debug)]
pub struct Allowance {
    remaining: Arc<AtomicU64>,
    inode_bytes: u64,
    refusal: String,
    has_refused: AtomicBool,
}

impl Allowance {
    /// Returns `None` if the Pod is not a member's, or the budget is unknown. The next scan then
    /// finds any excess. `subject` names the download in a refusal.
    pub async fn request(context: &Context, pod: &Pod, subject: &str) -> Option<Arc<Self>> {
        let namespace = pod.metadata.namespace.as_ref().filter(|_| spec::belongs_to_member(pod))?;
        record_start(context, pod, &[]).ok()?;
        let report = fetch_report(context).await?;
        let space = DiskSpace::read(context.paths.data())?;
        let members = budget::select_budgets(&report, &context.facts.node_name, &space);
        let member = members.iter().find(|member| member.namespace == *namespace)?;
        let headroom = budget::compute_headroom(member);
        let mut shared = context.charges.remaining.lock();
        let remaining = shared.get(namespace).and_then(Weak::upgrade);
        let remaining = remaining.unwrap_or_else(|| Arc::new(headroom.into()));
        shared.insert(namespace.clone(), Arc::downgrade(&remaining));
        Some(Arc::new(Self {
            remaining,
            inode_bytes: space.inode_bytes,
            refusal: format!("{subject} does not fit: {}", member.describe()),
            has_refused: false.into(),
        }))
    }

    /// Returns the message for the Pod if a charge was refused.
    pub fn find_refusal(&self) -> Option<String> {
        self.has_refused.load(Relaxed).then(|| self.refusal.clone())
    }
}

impl Meter for Allowance {
    fn charge(&self, bytes: u64, files: u64) -> Result<(), Error> {
        let cost = bytes.saturating_add(files.saturating_mul(self.inode_bytes));
        if self.remaining.try_update(Relaxed, Relaxed, |left| left.checked_sub(cost)).is_ok() {
            return Ok(());
        }
        self.has_refused.store(true, Relaxed);
        Err(Error::Invalid(self.refusal.clone()))
    }
}
