//! An indexed table of nodes, and the copy-on-write view of it on which a round works.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    filter::{self, NodeInfo},
    requests::Demand,
    score::{self, Vacancy},
};

/// Nodes by name and by vacancy.
#[derive(Debug, Default, PartialEq)]
pub(super) struct NodeTable {
    by_name: BTreeMap<Arc<str>, Box<NodeInfo>>,
    emptiest_first: BTreeSet<(Reverse<Vacancy>, Arc<str>)>,
    /// The nodes that have Pods with required anti-affinity.
    with_anti_affinity: BTreeSet<Arc<str>>,
}

fn rank(node_info: &NodeInfo) -> Reverse<Vacancy> {
    Reverse(score::measure_vacancy(&Demand::default(), node_info))
}

impl NodeTable {
    /// Adds a node that is not in the table.
    pub fn insert(&mut self, node_info: NodeInfo) {
        let name: Arc<str> = filter::name(&node_info.node).into();
        self.emptiest_first.insert((rank(&node_info), name.clone()));
        if !node_info.anti_affinity_pods.is_empty() {
            self.with_anti_affinity.insert(name.clone());
        }
        self.by_name.insert(name, Box::new(node_info));
    }

    pub fn remove(&mut self, name: &str) -> Option<NodeInfo> {
        let (name, node_info) = self.by_name.remove_entry(name)?;
        self.with_anti_affinity.remove(&name);
        self.emptiest_first.remove(&(rank(&node_info), name));
        Some(*node_info)
    }

    pub fn update(&mut self, name: &str, change: impl FnOnce(&mut NodeInfo)) {
        if let Some(mut node_info) = self.remove(name) {
            change(&mut node_info);
            self.insert(node_info);
        }
    }
}

/// The nodes with tentative changes. Creating or cloning a view copies only the changed nodes.
#[derive(Clone)]
pub struct NodeView<'a> {
    table: &'a NodeTable,
    changed: BTreeMap<&'a str, NodeInfo>,
}

impl<'a> NodeView<'a> {
    pub(super) fn new(table: &'a NodeTable) -> Self {
        NodeView { table, changed: BTreeMap::new() }
    }

    pub(super) fn replace(&mut self, name: &'a str, node_info: NodeInfo) {
        self.changed.insert(name, node_info);
    }

    pub(crate) fn len(&self) -> usize {
        self.table.by_name.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.by_name.is_empty()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&NodeInfo> {
        self.changed.get(name).or_else(|| self.table.by_name.get(name).map(Box::as_ref))
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut NodeInfo> {
        let (name, original) = self.table.by_name.get_key_value(name)?;
        Some(self.changed.entry(name).or_insert_with(|| NodeInfo::clone(original)))
    }

    pub(crate) fn is_changed(&self, name: &str) -> bool {
        self.changed.contains_key(name)
    }

    /// Iterates in the order of names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'a str, &NodeInfo)> {
        let nodes = self.table.by_name.iter();
        nodes.map(|(name, original)| (&**name, self.changed.get(&**name).unwrap_or(original)))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &NodeInfo> {
        self.iter().map(|(_, node_info)| node_info)
    }

    /// Iterates in the order of vacancy before this view's changes.
    pub(crate) fn iter_emptiest_first(&self) -> impl Iterator<Item = (&'a str, &NodeInfo)> {
        self.table.emptiest_first.iter().filter_map(|(_, name)| Some((&**name, self.get(name)?)))
    }

    /// Iterates over the nodes that have Pods with required anti-affinity.
    pub(crate) fn iter_with_anti_affinity(&self) -> impl Iterator<Item = &NodeInfo> {
        let unchanged = self.table.with_anti_affinity.iter().filter(|name| !self.is_changed(name));
        let changed = self.changed.values().filter(|node| !node.anti_affinity_pods.is_empty());
        unchanged.filter_map(|name| self.get(name)).chain(changed)
    }
}
