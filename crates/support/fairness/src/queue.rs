//! A hierarchical round-robin queue.

use std::collections::{BTreeMap, VecDeque};

/// A queue that serves flows round-robin at each level, and is FIFO within a leaf flow.
///
/// A flow's share does not depend on its number of subflows.
#[derive(Debug)]
pub struct FairQueue<T> {
    /// The item count, including all subflows.
    len: usize,
    /// Only leaf flows hold items.
    items: VecDeque<T>,
    /// The non-empty subflows.
    children: BTreeMap<u64, FairQueue<T>>,
    /// Subflow IDs in service order.
    order: VecDeque<u64>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue {
            len: 0,
            items: VecDeque::new(),
            children: BTreeMap::new(),
            order: VecDeque::new(),
        }
    }
}

impl<T> FairQueue<T> {
    /// Returns the number of queued items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns `true` if no items are queued.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn contains_flow(&self, flow: &[u64]) -> bool {
        flow.iter()
            .try_fold(self, |parent, id| parent.children.get(id))
            .is_some_and(|child| child.len > 0)
    }

    /// Appends an item to `flow`, given from broadest to narrowest. All flows must have the same
    /// length.
    pub fn push(&mut self, flow: &[u64], item: T) {
        self.len += 1;
        let Some((id, rest)) = flow.split_first() else { return self.items.push_back(item) };
        let child = self.children.entry(*id).or_default();
        if child.len == 0 {
            self.order.push_back(*id);
        }
        child.push(rest, item);
    }

    /// Removes the next item in round-robin order.
    pub fn pop(&mut self) -> Option<T> {
        self.len = self.len.checked_sub(1)?;
        let Some(&id) = self.order.front() else { return self.items.pop_front() };
        self.order.rotate_left(1);
        let item = self.children.get_mut(&id)?.pop();
        self.remove_if_empty(id);
        item
    }

    /// Filters the items of `flow` only.
    pub(crate) fn retain(&mut self, flow: &[u64], keep: impl FnMut(&T) -> bool) {
        let Some((&id, rest)) = flow.split_first() else {
            self.items.retain(keep);
            self.len = self.items.len();
            return;
        };
        let Some(child) = self.children.get_mut(&id) else { return };
        self.len -= child.len;
        child.retain(rest, keep);
        self.len += child.len;
        self.remove_if_empty(id);
    }

    fn remove_if_empty(&mut self, id: u64) {
        // Search from the back, where the flow that was just served is.
        if self.children.get(&id).is_some_and(|child| child.len == 0)
            && let Some(index) = self.order.iter().rposition(|other| *other == id)
        {
            self.order.remove(index);
            self.children.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An item's first two letters are its flow.
    fn flow(item: &str) -> Vec<u64> {
        item.bytes().take(2).map(u64::from).collect()
    }

    fn queue(items: &'static str) -> FairQueue<&'static str> {
        let mut queue = FairQueue::default();
        items.split(' ').for_each(|item| queue.push(&flow(item), item));
        queue
    }

    fn drain(mut queue: FairQueue<&str>) -> String {
        let len = queue.len();
        let items: Vec<&str> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(
            (items.len(), queue.len, queue.children.len(), queue.order.len()),
            (len, 0, 0, 0)
        );
        items.join(" ")
    }

    #[test]
    fn share_is_independent_of_subflow_count() {
        assert_eq!(
            drain(queue("ax1 ax2 ax3 ay1 az1 bx1 bx2 cx1")),
            "ax1 bx1 cx1 ay1 bx2 az1 ax2 ax3"
        );
    }

    #[test]
    fn retain_removes_empty_flows() {
        let mut queue = queue("ax1 ax2 ay1 bx1 cx1");
        for removed in ["ax1", "bx1", "dx1"] {
            queue.retain(&flow(removed), |item| *item != removed);
        }
        assert_eq!(
            ["ax", "az", "bx"].map(|id| queue.contains_flow(&flow(id))),
            [true, false, false]
        );
        assert_eq!(drain(queue), "ax2 cx1 ay1");
    }
}
