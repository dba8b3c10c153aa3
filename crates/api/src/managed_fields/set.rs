//! Sets of paths. In: paths, as trees. Out: union, difference and intersection. A path is a member by itself: that `spec.a` is one says
//! nothing about
//! `spec`. Never: a branch without a member.

use std::collections::BTreeMap;

use super::path::PathElement;
use super::shape::Shape;

/// Paths that begin with the same step are kept together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FieldSet {
    pub(super) nodes: BTreeMap<PathElement, Node>,
}

/// What a set holds at one path and below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) member: bool,
    pub(super) below: FieldSet,
}

impl Node {
    pub(super) fn member() -> Self {
        Node { member: true, below: FieldSet::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.member && self.below.is_empty()
    }
}

impl FieldSet {
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Puts what is below one step into the set.
    pub(super) fn attach(&mut self, element: PathElement, node: Node) {
        if node.is_empty() {
            return;
        }
        let present = self.nodes.entry(element).or_default();
        present.member |= node.member;
        if present.below.is_empty() {
            present.below = node.below;
        } else {
            present.below.extend(&node.below);
        }
    }

    /// Adds all paths of another set.
    pub(super) fn extend(&mut self, other: &FieldSet) {
        for (element, node) in &other.nodes {
            match self.nodes.get_mut(element) {
                Some(present) => {
                    present.member |= node.member;
                    present.below.extend(&node.below);
                }
                None => {
                    self.nodes.insert(element.clone(), node.clone());
                }
            }
        }
    }

    /// Takes the paths of another set out.
    pub(super) fn subtract(&mut self, other: &FieldSet) {
        for (element, node) in &other.nodes {
            let Some(present) = self.nodes.get_mut(element) else { continue };
            present.member &= !node.member;
            present.below.subtract(&node.below);
            if present.is_empty() {
                self.nodes.remove(element);
            }
        }
    }

    pub(super) fn intersection(&self, other: &FieldSet) -> FieldSet {
        let mut both = FieldSet::default();
        for (element, node) in &self.nodes {
            if let Some(theirs) = other.nodes.get(element) {
                let node = Node { member: node.member && theirs.member, below: node.below.intersection(&theirs.below) };
                both.attach(element.clone(), node);
            }
        }
        both
    }

    /// Takes a path and everything below it out.
    pub(super) fn cut(&mut self, path: &[&str]) {
        let [first, rest @ ..] = path else { return };
        let element = PathElement::field(first);
        if rest.is_empty() {
            self.nodes.remove(&element);
        } else if let Some(node) = self.nodes.get_mut(&element) {
            node.below.cut(rest);
            if node.is_empty() {
                self.nodes.remove(&element);
            }
        }
    }

    /// The same set, in which a declared field that has members below it is a member too: with the last of them the field itself goes.
    pub(super) fn with_named_parents(&self, shape: Shape) -> FieldSet {
        let nodes = self.nodes.iter().map(|(element, node)| {
            let inner = shape.child(element);
            let named =
                matches!((element, shape), (PathElement::Field(name), Shape::Struct(definition)) if definition.field(name).is_some());
            let member = node.member || (named && !node.below.is_empty());
            (element.clone(), Node { member, below: node.below.with_named_parents(inner) })
        });
        FieldSet { nodes: nodes.collect() }
    }

    /// The members in order, as messages print them.
    pub(super) fn paths(&self) -> Vec<String> {
        fn walk(set: &FieldSet, prefix: &str, paths: &mut Vec<String>) {
            for (element, node) in &set.nodes {
                let path = format!("{prefix}{}", crate::status::shortened(&element.to_string()));
                if node.member {
                    paths.push(path.clone());
                }
                walk(&node.below, &path, paths);
            }
        }
        let mut paths = Vec::new();
        walk(self, "", &mut paths);
        paths
    }
}
