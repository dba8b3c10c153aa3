//! Sets of field paths, stored as tries.
//!
//! Membership of `spec.a` is independent of membership of `spec`. Every branch contains at least
//! one member.

use std::collections::BTreeMap;

use piecework_api::status::{MAX_REPORTED_ERRORS, abbreviate};

use super::{path::PathElement, shape::MergeShape};

/// A set of paths, grouped by their first element.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FieldSet {
    pub(super) nodes: BTreeMap<PathElement, FieldNode>,
}

/// The membership of one path and its descendants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FieldNode {
    pub(super) member: bool,
    pub(super) children: FieldSet,
}

impl FieldNode {
    pub(super) fn member() -> Self {
        FieldNode { member: true, children: FieldSet::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }
}

impl FieldSet {
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Merges a subtree into the set under `element`.
    pub(super) fn attach(&mut self, element: PathElement, node: FieldNode) {
        if node.is_empty() {
            return;
        }
        let existing = self.nodes.entry(element).or_default();
        existing.member |= node.member;
        if existing.children.is_empty() {
            existing.children = node.children;
        } else {
            existing.children.extend(&node.children);
        }
    }

    /// Adds all paths of another set.
    pub(super) fn extend(&mut self, other: &FieldSet) {
        for (element, node) in &other.nodes {
            match self.nodes.get_mut(element) {
                Some(existing) => {
                    existing.member |= node.member;
                    existing.children.extend(&node.children);
                }
                None => {
                    self.nodes.insert(element.clone(), node.clone());
                }
            }
        }
    }

    /// Removes all paths of another set.
    pub(super) fn subtract(&mut self, other: &FieldSet) {
        for (element, node) in &other.nodes {
            let Some(existing) = self.nodes.get_mut(element) else { continue };
            existing.member &= !node.member;
            existing.children.subtract(&node.children);
            if existing.is_empty() {
                self.nodes.remove(element);
            }
        }
    }

    pub(super) fn intersection(&self, other: &FieldSet) -> FieldSet {
        let mut both = FieldSet::default();
        for (element, node) in &self.nodes {
            if let Some(other_node) = other.nodes.get(element) {
                let node = FieldNode {
                    member: node.member && other_node.member,
                    children: node.children.intersection(&other_node.children),
                };
                both.attach(element.clone(), node);
            }
        }
        both
    }

    /// Removes a path and its descendants.
    pub(super) fn remove_subtree(&mut self, path: &[&str]) {
        let [first, rest @ ..] = path else { return };
        let element = PathElement::field(first);
        if rest.is_empty() {
            self.nodes.remove(&element);
        } else if let Some(node) = self.nodes.get_mut(&element) {
            node.children.remove_subtree(rest);
            if node.is_empty() {
                self.nodes.remove(&element);
            }
        }
    }

    /// Returns a copy in which struct fields with members below them are members too, so they are
    /// pruned with their last child.
    pub(super) fn with_named_parents(&self, shape: MergeShape<'_>) -> FieldSet {
        let nodes = self.nodes.iter().map(|(element, node)| {
            let inner = shape.child(element);
            let is_declared = matches!(element, PathElement::Field(name) if shape.declares(name));
            let member = node.member || (is_declared && !node.children.is_empty());
            (
                element.clone(),
                FieldNode { member, children: node.children.with_named_parents(inner) },
            )
        });
        FieldSet { nodes: nodes.collect() }
    }

    /// Replaces the paths within atomic values by those values. Such paths remain when a custom
    /// kind's schema makes a list or map atomic.
    pub(super) fn collapse_atomic(&mut self, shape: MergeShape<'_>) {
        for (element, node) in &mut self.nodes {
            match shape.child(element) {
                MergeShape::Leaf => *node = FieldNode::member(),
                inner => node.children.collapse_atomic(inner),
            }
        }
    }

    /// Returns the first [`MAX_REPORTED_ERRORS`] members in order, formatted for messages.
    pub(super) fn format_paths(&self) -> Vec<String> {
        fn walk(set: &FieldSet, prefix: &str, paths: &mut Vec<String>) {
            for (element, node) in &set.nodes {
                if paths.len() >= MAX_REPORTED_ERRORS {
                    return;
                }
                let path = [abbreviate(prefix), abbreviate(&element.to_string())].concat();
                if node.member {
                    paths.push(path.clone());
                }
                walk(&node.children, &path, paths);
            }
        }
        let mut paths = Vec::new();
        walk(self, "", &mut paths);
        paths
    }
}
