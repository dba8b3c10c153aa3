//! The capacity that a reservation keeps free, and the Pods that may use it anyway.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::quantity::Quantity;

use crate::{
    NodeView,
    filter::{self, NodeInfo},
    ledger::{Ledger, Share},
    lifetime,
    preemption::nominated_node,
    requests::{self, Amounts, Demand, amount},
    unit::{self, priority},
};

/// Resources and Pod slots by node name.
pub type Needs<'a> = BTreeMap<&'a str, Amounts>;

/// Pairs each need with its node.
pub fn locate<'a>(
    needs: &'a Needs<'_>,
    node_infos: &'a NodeView<'_>,
) -> impl Iterator<Item = (&'a Amounts, &'a NodeInfo)> {
    needs.iter().filter_map(|(node, need)| Some((need, node_infos.get(node)?)))
}

/// Returns the resources that a unit waits for. While it lacks devices, only those count.
pub fn find_shortages<'a>(
    needs: impl Iterator<Item = (&'a Amounts, &'a NodeInfo)>,
) -> BTreeSet<String> {
    let missing = needs.flat_map(|(need, node_info)| {
        need.iter().filter(move |(resource, needed)| **needed > node_info.free(resource))
    });
    let (devices, others): (BTreeSet<_>, BTreeSet<_>) =
        missing.map(|(resource, _)| resource).partition(|resource| is_device(resource));
    let shortages = if devices.is_empty() { others } else { devices };
    shortages.into_iter().cloned().collect()
}

fn is_device(resource: &str) -> bool {
    resource.contains('/')
}

/// Returns the amounts that must be freed before `need` fits.
fn find_missing(need: &Amounts, node_info: &NodeInfo) -> Amounts {
    let missing = need.iter().filter_map(|(resource, needed)| {
        let nano = needed.nano - node_info.free(resource).nano;
        (nano > 0).then(|| (resource.clone(), Quantity { nano }))
    });
    missing.collect()
}

/// The effect of one reservation on the later units of a round.
pub(crate) struct Hold<'a> {
    pub namespace: &'a str,
    pub shortages: BTreeSet<String>,
    /// The time by which deadlines guarantee room for the unit.
    pub start: Option<Timestamp>,
    /// Whether only devices are kept free.
    pub lacks_devices: bool,
    priority: i32,
    keep_free: Needs<'a>,
    /// The share of the awaited Pods in the holder's own namespace. Namespaces with less are
    /// exempt, so that nobody can occupy part of a node and block the rest.
    own_share: Share,
    has_refused: Cell<bool>,
}

impl<'a> Hold<'a> {
    pub fn new(
        holder: &'a Pod,
        needs: &Needs<'a>,
        shortages: BTreeSet<String>,
        had_devices: bool,
        node_infos: &NodeView<'a>,
        ledger: &Ledger<'_>,
    ) -> Self {
        let (namespace, now) = (unit::namespace(holder), ledger.now);
        let lacks_devices = !had_devices && shortages.iter().any(|resource| is_device(resource));
        let (mut keep_free, mut own_usage, mut start) = (Needs::new(), Amounts::new(), Some(now));
        for (node, need) in needs {
            let Some(node_info) = node_infos.get(node) else { continue };
            let mut need = need.clone();
            need.retain(|resource, _| !lacks_devices || is_device(resource));
            let drain = Drain::new(&need, node_info);
            for (_, usage) in drain.pods.iter().filter(|(pod, _)| unit::namespace(pod) == namespace)
            {
                requests::add(&mut own_usage, usage);
            }
            start = start.zip(drain.predict_end(now)).map(|(one, other)| one.max(other));
            for (resource, needed) in &mut need {
                needed.nano -= drain.compute_least_freed(resource).nano;
            }
            keep_free.insert(*node, need);
        }
        Hold {
            namespace,
            shortages,
            start,
            lacks_devices,
            priority: priority(holder),
            keep_free,
            own_share: ledger.weigh(namespace, &own_usage),
            has_refused: Cell::new(false),
        }
    }

    /// Records that a Pod stays pending because of this hold.
    pub fn record_refusal(&self) {
        self.has_refused.set(true);
    }

    pub fn has_refused(&self) -> bool {
        self.has_refused.get()
    }

    fn overlaps(&self, demand: &Demand, node_info: &NodeInfo) -> bool {
        self.keep_free.get(filter::name(&node_info.node)).is_some_and(|keep_free| {
            demand.usage().any(|(resource, requested)| {
                node_info.free(resource) < requested.saturating_add(amount(keep_free, resource))
            })
        })
    }
}

/// The running Pods that a unit waits for on one node.
struct Drain<'a> {
    missing: Amounts,
    /// The Pods that will free a missing resource, with their usage.
    pods: Vec<(&'a Pod, Amounts)>,
    total: Amounts,
}

impl<'a> Drain<'a> {
    fn new(need: &Amounts, node_info: &'a NodeInfo) -> Self {
        let missing = find_missing(need, node_info);
        let (mut pods, mut total) = (Vec::new(), Amounts::new());
        for pod in node_info.placed_and_nominated().filter(|pod| !lifetime::is_service(pod)) {
            let mut usage = Amounts::new();
            Demand::from_pod(pod).add_to(&mut usage);
            if missing.keys().any(|resource| usage.contains_key(resource)) {
                requests::add(&mut total, &usage);
                pods.push((&**pod, usage));
            }
        }
        Drain { missing, pods, total }
    }

    /// Returns when enough Pods have reached their deadlines, or `None` if too few have one.
    fn predict_end(&self, now: Timestamp) -> Option<Timestamp> {
        let mut ends: Vec<(Timestamp, &Amounts)> = (self.pods.iter())
            .filter_map(|(pod, usage)| Some((lifetime::predict_end(pod, now)?, usage)))
            .collect();
        ends.sort_by_key(|(end, _)| *end);
        let (mut ends, mut freed, mut time) = (ends.into_iter(), Amounts::new(), now);
        while self.missing.iter().any(|(resource, missing)| amount(&freed, resource) < *missing) {
            let (end, usage) = ends.next()?;
            requests::add(&mut freed, usage);
            time = end;
        }
        Some(time)
    }

    /// Returns how much of a resource is freed before the unit fits, in whichever order the Pods
    /// end: that of all Pods that have to end, and at least that of one.
    fn compute_least_freed(&self, resource: &str) -> Quantity {
        let has_to_end = |usage: &&Amounts| {
            self.missing.iter().any(|(name, missing)| {
                amount(&self.total, name) < missing.saturating_add(amount(usage, name))
            })
        };
        let usages = self.pods.iter().map(|(_, usage)| usage);
        let smallest = usages.clone().map(|usage| amount(usage, resource)).min();
        let nano = usages.filter(has_to_end).map(|usage| amount(usage, resource).nano).sum();
        Quantity { nano }.max(smallest.unwrap_or_default())
    }
}

/// The holds of a round so far. Clones share them, so that a gang's trial records refusals too.
#[derive(Clone)]
pub(crate) struct Holds<'a> {
    now: Timestamp,
    holds: Vec<Rc<Hold<'a>>>,
    /// The weighted share of the namespace whose unit is being scheduled.
    pub applicant_share: Share,
}

impl<'a> Holds<'a> {
    pub fn new(now: Timestamp) -> Self {
        Holds { now, holds: Vec::new(), applicant_share: 0 }
    }

    pub fn add(&mut self, hold: Rc<Hold<'a>>) {
        self.holds.push(hold);
    }

    /// Returns the hold that keeps a Pod off a node on which it fits.
    pub fn find_obstacle(
        &self,
        pod: &Pod,
        demand: &Demand,
        node_info: &NodeInfo,
    ) -> Option<&Hold<'a>> {
        // Otherwise the Pod's victims would have been evicted for nothing.
        if nominated_node(pod) == Some(filter::name(&node_info.node)) {
            return None;
        }
        self.holds.iter().map(|hold| &**hold).find(|hold| {
            let end = lifetime::predict_end(pod, self.now);
            let ends_in_time = end.zip(hold.start).is_some_and(|(end, start)| end < start);
            let goes_first =
                (priority(pod), hold.own_share) > (hold.priority, self.applicant_share);
            !ends_in_time && !goes_first && hold.overlaps(demand, node_info)
        })
    }
}
