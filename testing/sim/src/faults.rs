//! Decides which faults are injected, and when.
//!
//! At most one fault per request is drawn from the seed. Each has an ID, so that shrinking can
//! disable it. Only behaviour that a real API server can show is injected: for example, a create
//! never gets a spurious 409 and a consistent list is never stale.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use crate::{cluster::Component, random::Random, readers::READERS};

/// A fault of a request or a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The request never arrives; the client sees a broken connection.
    LoseRequest,
    /// The request is executed, but the response never arrives.
    LoseResponse,
    /// The request arrives late.
    DelayRequest,
    /// The response arrives late and may be stale.
    DelayResponse,
    /// The request arrives twice; the client sees the second response.
    Duplicate,
    /// 409, as if a concurrent write had won.
    Conflict,
    /// 429 with Retry-After.
    TooManyRequests,
    /// 500.
    ServerError,
    /// The watch ends cleanly, with a broken connection, or in the middle of an event.
    CutWatch,
    /// The watch gets a 410, as its first event or as the HTTP status.
    Gone,
    /// A list response is delivered after later changes.
    StaleList,
    CrashControllers,
    CrashAgent,
    /// The store and API server crash and lose unsynced writes.
    CrashServer,
    /// A component is temporarily disconnected from the network.
    Partition,
    /// All containers of a node are lost, as after a host reset.
    ResetHost,
    /// The shared wall clock jumps forward or backward.
    ClockJump,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

const WRITE_FAULTS: &[FaultKind] = &[
    FaultKind::LoseRequest,
    FaultKind::LoseResponse,
    FaultKind::DelayRequest,
    FaultKind::DelayResponse,
    FaultKind::Duplicate,
    FaultKind::TooManyRequests,
    FaultKind::ServerError,
];
const UPDATE_FAULTS: &[FaultKind] = &[
    FaultKind::LoseRequest,
    FaultKind::LoseResponse,
    FaultKind::DelayRequest,
    FaultKind::DelayResponse,
    FaultKind::Duplicate,
    FaultKind::Conflict,
    FaultKind::TooManyRequests,
    FaultKind::ServerError,
];
const READ_FAULTS: &[FaultKind] = &[
    FaultKind::LoseRequest,
    FaultKind::DelayRequest,
    FaultKind::DelayResponse,
    FaultKind::TooManyRequests,
    FaultKind::ServerError,
];
const LIST_FAULTS: &[FaultKind] = &[
    FaultKind::LoseRequest,
    FaultKind::DelayRequest,
    FaultKind::StaleList,
    FaultKind::TooManyRequests,
    FaultKind::ServerError,
];
const WATCH_FAULTS: &[FaultKind] = &[
    FaultKind::LoseRequest,
    FaultKind::DelayRequest,
    FaultKind::CutWatch,
    FaultKind::CutWatch,
    FaultKind::Gone,
    FaultKind::TooManyRequests,
];

/// The kind of a request, which determines the faults that apply to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Watch,
    List,
    Read,
    /// PUT and PATCH: writes that race with others.
    Update,
    /// POST and DELETE.
    Write,
}

impl RequestKind {
    fn applicable_faults(self) -> &'static [FaultKind] {
        match self {
            RequestKind::Watch => WATCH_FAULTS,
            RequestKind::List => LIST_FAULTS,
            RequestKind::Read => READ_FAULTS,
            RequestKind::Update => UPDATE_FAULTS,
            RequestKind::Write => WRITE_FAULTS,
        }
    }
}

/// A fault that was injected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InjectedFault {
    /// The client name and a sequence number. Shrinking disables faults by ID.
    pub id: String,
    pub kind: FaultKind,
    /// The affected request or action.
    pub description: String,
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {} {}", self.id, self.kind, self.description)
    }
}

/// The faults of one run.
#[derive(Debug)]
pub struct Faults {
    seed: u64,
    per_thousand: u64,
    /// The rate of requests during which the client or the server crashes.
    crashes_per_thousand: u64,
    /// The maximum latency of a request without a fault, in milliseconds.
    latency: u64,
    /// The kinds enabled for this seed. Small subsets expose bugs that the full set masks.
    kinds: BTreeSet<FaultKind>,
    allowed: Option<Arc<BTreeSet<String>>>,
    healed: bool,
    request_counts: BTreeMap<&'static str, u64>,
    /// If set, only this many further Bindings reach the server. Later ones hang.
    pub remaining_bindings: Option<usize>,
    /// If set, the next report of attempts is the last request of its agent.
    pub cuts_after_report: bool,
    /// The faults injected so far, in order.
    pub injected: Vec<InjectedFault>,
}

impl Faults {
    /// Derives the fault rates from `seed`. If `allowed` is set, only faults with those IDs are
    /// injected.
    pub fn new(seed: u64, allowed: Option<Arc<BTreeSet<String>>>) -> Self {
        let mut random = Random::new(seed, "faults", 0);
        let per_thousand = random.pick(&[0, 20, 50, 100, 200, 300]);
        let share = random.pick(&[250, 500, 1000]);
        let kinds = [WRITE_FAULTS, UPDATE_FAULTS, LIST_FAULTS, WATCH_FAULTS]
            .concat()
            .into_iter()
            .filter(|_| random.chance(share))
            .collect();
        let crashes_per_thousand = random.pick(&[0, 0, 2, 6, 20]);
        // Without latency, all effects of an event happen in one instant and no crash can
        // interleave.
        let latency = random.pick(&[0, 2, 30, 400]);
        Faults {
            seed,
            per_thousand,
            crashes_per_thousand,
            latency,
            kinds,
            allowed,
            healed: false,
            request_counts: BTreeMap::new(),
            remaining_bindings: None,
            cuts_after_report: false,
            injected: Vec::new(),
        }
    }

    /// Returns the total number of requests so far.
    pub fn request_count(&self) -> u64 {
        self.request_counts.values().sum()
    }

    /// Stops injecting faults.
    pub fn heal(&mut self) {
        self.healed = true;
    }

    /// Draws the fault for a client's next request, and returns it with a generator for its
    /// parameters.
    pub fn draw(
        &mut self,
        client: &'static str,
        request_kind: RequestKind,
        description: &str,
    ) -> (Option<FaultKind>, Random) {
        let number = self.request_counts.entry(client).or_insert(0);
        *number += 1;
        let number = *number;
        let mut random = Random::new(self.seed, client, number);
        if self.healed {
            return (None, random);
        }
        let id = format!("{client}#{number}");
        // A reader is not a component that restarts.
        if client != READERS && random.chance(self.crashes_per_thousand) {
            let client_crash = if matches!(Component::from_client(client), Component::Agent(_)) {
                FaultKind::CrashAgent
            } else {
                FaultKind::CrashControllers
            };
            let kind = random.pick(&[client_crash, client_crash, FaultKind::CrashServer]);
            return (self.inject(id, kind, description).then_some(kind), random);
        }
        if !random.chance(self.per_thousand) {
            return (None, random);
        }
        let kind = random.pick(request_kind.applicable_faults());
        let fault = self.kinds.contains(&kind) && self.inject(id, kind, description);
        (fault.then_some(kind), random)
    }

    /// Counts a Binding against [`Self::remaining_bindings`], and returns whether it may pass.
    pub fn admit_binding(&mut self) -> bool {
        let is_admitted = self.remaining_bindings != Some(0);
        self.remaining_bindings = self.remaining_bindings.map(|count| count.saturating_sub(1));
        is_admitted
    }

    /// Draws a request's latency in milliseconds.
    pub fn draw_latency(&self, random: &mut Random) -> u64 {
        if self.healed { 0 } else { random.between(0, self.latency) }
    }

    /// Records a fault and returns `true`, unless it is disabled in this run.
    pub fn inject(&mut self, id: String, kind: FaultKind, description: &str) -> bool {
        if self.healed || self.allowed.as_ref().is_some_and(|allowed| !allowed.contains(&id)) {
            return false;
        }
        self.injected.push(InjectedFault { id, kind, description: description.to_owned() });
        true
    }
}
