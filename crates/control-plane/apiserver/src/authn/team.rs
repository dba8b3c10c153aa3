//! Decides which Unix accounts are members of the team (spec/team.md).
//!
//! A name service that hangs holds at most one thread per UID, and none of the runtime's.

use std::{collections::BTreeMap, io, sync::Arc, thread, time::Duration};

use parking_lot::Mutex;
use piecework_accounts::{Account, find_group_id, has_expired};
use piecework_api::{kinds, status::Status};
use piecework_batch_api::team::{AccountId, MEMBERS_GROUP, read_annotation};
use piecework_json::Value;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::tokens;
use crate::{
    clock,
    error::ApiResult,
    identity::Identity,
    storage::{Storage, lookup},
};

/// How long an answer of the name service is used.
pub(crate) const MEMBERSHIP_TTL: Duration = Duration::from_secs(2);
/// How long a request waits for the name service.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum threads that wait for the name service.
const MAX_PENDING_LOOKUPS: usize = 64;

/// Followed by an [`AccountId`], the API group that holds only that account. Unlike a user name, it
/// is not shared with a certificate's subject or with a later account of the same name.
pub(crate) const ACCOUNT_GROUP_PREFIX: &str = "piecework:account:";

/// Maps a group's name and a UID to the member's name. Blocks.
type NameService = Arc<dyn Fn(&str, u32) -> io::Result<Option<String>> + Send + Sync>;

struct Answer {
    member_name: io::Result<Option<String>>,
    received_at: Instant,
}

/// The accounts of a Unix group.
pub(crate) struct Team {
    pub(crate) group: String,
    name_service: NameService,
    /// Recent answers by UID. A pending one is `None`.
    lookups: Mutex<BTreeMap<u32, watch::Receiver<Option<Answer>>>>,
}

impl Team {
    pub(crate) fn new(group: String) -> Self {
        Team { group, name_service: Arc::new(find_member_name), lookups: Mutex::default() }
    }

    /// Returns the member with this UID, or fails with 503 if the name service does not answer.
    pub(crate) async fn find_member(&self, uid: u32) -> ApiResult<Option<AccountId>> {
        let name = self.look_up(uid).await.map_err(|reason| {
            Status::unavailable(format!(
                "cannot tell whether UID {uid} is in the group {}: {reason}; check the server's \
                 name service with `id {uid}`",
                self.group
            ))
        })?;
        Ok(name.map(|name| AccountId { name, uid }))
    }

    /// Returns the reason to deny `account`, unless a member has both its name and its UID.
    pub(crate) async fn check_member(&self, account: &AccountId) -> ApiResult<Result<(), String>> {
        if self.find_member(account.uid).await?.as_ref() == Some(account) {
            return Ok(Ok(()));
        }
        let (AccountId { name, uid }, group) = (account, &self.group);
        Ok(Err(format!(
            "the account {name} (UID {uid}) is not in the group {group}, or has expired"
        )))
    }

    async fn look_up(&self, uid: u32) -> Result<Option<String>, String> {
        let mut lookup = self.start_lookup(uid)?;
        let _ = timeout(LOOKUP_TIMEOUT, lookup.wait_for(Option::is_some)).await;
        let answer = lookup.borrow();
        let answer = answer.as_ref().ok_or("the lookup timed out")?;
        answer.member_name.as_ref().cloned().map_err(ToString::to_string)
    }

    /// Returns the pending or recent lookup of `uid`, or else starts one.
    fn start_lookup(&self, uid: u32) -> Result<watch::Receiver<Option<Answer>>, String> {
        let is_current = |lookup: &watch::Receiver<Option<Answer>>| {
            let answer = lookup.borrow();
            answer.as_ref().is_none_or(|answer| answer.received_at.elapsed() < MEMBERSHIP_TTL)
        };
        let mut lookups = self.lookups.lock();
        if let Some(lookup) = lookups.get(&uid).filter(|lookup| is_current(lookup)) {
            return Ok(lookup.clone());
        }
        lookups.retain(|_, lookup| is_current(lookup));
        let pending = lookups.values().filter(|lookup| lookup.borrow().is_none()).count();
        if pending >= MAX_PENDING_LOOKUPS {
            return Err(format!("{pending} earlier lookups have not finished"));
        }
        let (sender, lookup) = watch::channel(None);
        let name_service = self.name_service.clone();
        let group = self.group.clone();
        let ask = move || {
            let member_name = name_service(&group, uid);
            sender.send_replace(Some(Answer { member_name, received_at: Instant::now() }));
        };
        // A task of the blocking pool would keep the process from exiting.
        thread::Builder::new().name("nss".into()).spawn(ask).map_err(|error| error.to_string())?;
        lookups.insert(uid, lookup.clone());
        Ok(lookup)
    }
}

fn find_member_name(group: &str, uid: u32) -> io::Result<Option<String>> {
    // An unreachable directory often looks empty, which must not count as everybody leaving.
    let gid = find_group_id(group)?.ok_or_else(|| io::Error::other("the group was not found"))?;
    // Root cannot be confined, and a colon could spell a built-in user such as `system:node:a`.
    let is_member = |account: &Account| {
        uid != 0
            && !account.name.contains(':')
            && account.groups.contains(&gid)
            && !has_expired(&account.name, clock::now().into())
    };
    Ok(Account::find_by_uid(uid)?.filter(is_member).map(|account| account.name))
}

/// Returns the account that a Namespace object belongs to.
pub(crate) fn read_owner(namespace: &Value) -> Option<AccountId> {
    read_annotation(namespace)?.parse().ok()
}

/// Returns the account that a namespace belongs to.
pub(crate) async fn find_owner(storage: &Storage, namespace: &str) -> ApiResult<Option<AccountId>> {
    let kind = kinds::by_kind("v1", "Namespace").expect("namespaces are served");
    let stored = lookup::find(storage, kind, None, namespace).await?;
    Ok(stored.and_then(|stored| read_owner(&stored.object)))
}

/// Returns the API user of a member.
pub(crate) fn build_identity(account: &AccountId) -> Identity {
    let own_group = format!("{ACCOUNT_GROUP_PREFIX}{account}");
    let identity = Identity::new(&account.name, &[MEMBERS_GROUP, &own_group]);
    Identity { uid: account.uid.to_string(), ..identity }.into_authenticated()
}

/// Returns the account of a member, or of a ServiceAccount in a member's namespace.
pub(crate) async fn find_account(
    storage: &Storage,
    identity: &Identity,
) -> ApiResult<Option<AccountId>> {
    if let Some((namespace, _)) = tokens::parse_user_name(&identity.user) {
        return find_owner(storage, namespace).await;
    }
    let mut groups = identity.groups.iter();
    Ok(groups.find_map(|group| group.strip_prefix(ACCOUNT_GROUP_PREFIX)?.parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_never_a_member() {
        assert_eq!(find_member_name("root", 0).unwrap(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn hung_name_service_holds_one_thread_per_uid_up_to_a_limit() {
        let gate = Arc::new(tokio::sync::Mutex::new(()));
        let _closed = gate.clone().lock_owned().await;
        let name_service: NameService = Arc::new(move |_, _| {
            drop(gate.blocking_lock());
            Ok(None)
        });
        let team = Team { name_service, ..Team::new("lab".into()) };
        for uid in (1..=MAX_PENDING_LOOKUPS as u32).chain([1]) {
            assert_eq!(team.look_up(uid).await.unwrap_err(), "the lookup timed out");
        }
        assert!(team.look_up(1000).await.unwrap_err().contains("earlier lookups"));
    }
}
