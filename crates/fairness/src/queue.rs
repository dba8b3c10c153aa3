//! A queue in which flows take turns, and within each flow its parts.
//!
//! In: items, each with its flow: the widest name first, and as many names as all others. Out: the next in turn. Never: a flow that gets
//! more turns because it has more parts; another order within the narrowest flow.

use std::collections::{BTreeMap, VecDeque};

#[derive(Debug)]
pub struct FairQueue<T> {
    /// With those of its parts.
    len: usize,
    /// Only the narrowest flows have any.
    items: VecDeque<T>,
    /// None is empty.
    parts: BTreeMap<u64, FairQueue<T>>,
    /// Their names, in the order of their turns.
    turns: VecDeque<u64>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue { len: 0, items: VecDeque::new(), parts: BTreeMap::new(), turns: VecDeque::new() }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn has_any_of(&self, flow: &[u64]) -> bool {
        flow.iter().try_fold(self, |whole, name| whole.parts.get(name)).is_some_and(|part| part.len > 0)
    }

    pub fn push(&mut self, flow: &[u64], item: T) {
        self.len += 1;
        let Some((name, rest)) = flow.split_first() else { return self.items.push_back(item) };
        let part = self.parts.entry(*name).or_default();
        if part.len == 0 {
            self.turns.push_back(*name);
        }
        part.push(rest, item);
    }

    /// The one whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        self.len = self.len.checked_sub(1)?;
        let Some(&name) = self.turns.front() else { return self.items.pop_front() };
        self.turns.rotate_left(1);
        let item = self.parts.get_mut(&name)?.pop();
        self.forget_if_empty(name);
        item
    }

    /// Looks at the items of this flow alone.
    pub(crate) fn retain(&mut self, flow: &[u64], keep: impl FnMut(&T) -> bool) {
        let Some((&name, rest)) = flow.split_first() else {
            self.items.retain(keep);
            self.len = self.items.len();
            return;
        };
        let Some(part) = self.parts.get_mut(&name) else { return };
        self.len -= part.len;
        part.retain(rest, keep);
        self.len += part.len;
        self.forget_if_empty(name);
    }

    fn forget_if_empty(&mut self, name: u64) {
        // From the end: there is who has just had a turn.
        if self.parts.get(&name).is_some_and(|part| part.len == 0)
            && let Some(at) = self.turns.iter().rposition(|other| *other == name)
        {
            self.turns.remove(at);
            self.parts.remove(&name);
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

    fn in_turn(mut queue: FairQueue<&str>) -> String {
        let len = queue.len();
        let items: Vec<&str> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!((items.len(), queue.len, queue.parts.len(), queue.turns.len()), (len, 0, 0, 0));
        items.join(" ")
    }

    #[test]
    fn flows_take_turns_however_many_parts_they_have() {
        assert_eq!(in_turn(queue("ax1 ax2 ax3 ay1 az1 bx1 bx2 cx1")), "ax1 bx1 cx1 ay1 bx2 az1 ax2 ax3");
    }

    #[test]
    fn who_leaves_has_no_more_turns() {
        let mut queue = queue("ax1 ax2 ay1 bx1 cx1");
        for gone in ["ax1", "bx1", "dx1"] {
            queue.retain(&flow(gone), |item| *item != gone);
        }
        assert_eq!(["ax", "az", "bx"].map(|name| queue.has_any_of(&flow(name))), [true, false, false]);
        assert_eq!(in_turn(queue), "ax2 cx1 ay1");
    }
}
