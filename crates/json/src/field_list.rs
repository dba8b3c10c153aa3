//! A few fields in one allocation, which copies share until one of them is changed.
//!
//! In: fields and their places. Out: slices of them. Never: an order of its own; a change that another copy shows.

use std::{iter, mem, ops::Deref, sync::Arc};

use crate::{Text, Value};

pub(crate) type Field = (Text, Value);

/// Fields that a list has room for beyond its own after it had to grow. Defaults come several at a time.
const SPARE_FIELDS: usize = 4;

#[derive(Clone)]
pub(crate) struct FieldList {
    /// Blank from `length` on.
    slots: Option<Arc<[Field]>>,
    length: u8,
}

impl FieldList {
    pub(crate) const EMPTY: FieldList = FieldList { slots: None, length: 0 };

    /// Leaves blanks.
    pub(crate) fn take_from(fields: &mut [Field]) -> Self {
        let length = u8::try_from(fields.len()).expect("many fields are a tree");
        FieldList { slots: (length > 0).then(|| fields.iter_mut().map(mem::take).collect()), length }
    }

    /// The fields and `more` blanks, from here on this list's alone.
    fn own(&mut self, more: usize) -> &mut [Field] {
        let length = usize::from(self.length);
        if self.slots.as_ref().map_or(0, |slots| slots.len()) < length + more {
            let blanks = iter::repeat_with(Field::default).take(SPARE_FIELDS);
            self.slots = Some(match self.slots.as_mut().and_then(Arc::get_mut) {
                Some(alone) => alone.iter_mut().map(mem::take).chain(blanks).collect(),
                None => self.iter().cloned().chain(blanks).collect(),
            });
        }
        self.slots.as_mut().map_or(&mut [], |slots| &mut Arc::make_mut(slots)[..length + more])
    }

    pub(crate) fn make_mut(&mut self) -> &mut [Field] {
        self.own(0)
    }

    pub(crate) fn insert(&mut self, at: usize, field: Field) {
        let rest = &mut self.own(1)[at..];
        rest.rotate_right(1);
        rest[0] = field;
        self.length += 1;
    }

    pub(crate) fn remove(&mut self, at: usize) -> Field {
        let rest = &mut self.make_mut()[at..];
        let field = mem::take(&mut rest[0]);
        rest.rotate_left(1);
        self.length -= 1;
        field
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&mut Field) -> bool) {
        let (fields, mut kept) = (self.make_mut(), 0);
        for at in 0..fields.len() {
            if keep(&mut fields[at]) {
                fields.swap(usize::from(kept), at);
                kept += 1;
            } else {
                fields[at] = Field::default();
            }
        }
        self.length = kept;
    }
}

impl Deref for FieldList {
    type Target = [Field];

    #[inline]
    fn deref(&self) -> &[Field] {
        self.slots.as_deref().map_or(&[], |slots| &slots[..self.length.into()])
    }
}
