//! A small copy-on-write list of fields in a single allocation. The caller maintains the order.

use std::{iter, mem, ops::Deref, sync::Arc};

use crate::{Text, Value};

pub(crate) type Field = (Text, Value);

/// Slots added when the list grows, since defaulting inserts several fields at a time.
const GROWTH_SLOTS: usize = 4;

#[derive(Clone)]
pub(crate) struct FieldList {
    /// Slots from `length` onwards hold default values.
    slots: Option<Arc<[Field]>>,
    length: u8,
}

impl FieldList {
    pub(crate) const EMPTY: FieldList = FieldList { slots: None, length: 0 };

    /// Moves the fields out, leaving default values.
    pub(crate) fn take_from(fields: &mut [Field]) -> Self {
        let length = u8::try_from(fields.len()).expect("large maps use a BTreeMap");
        FieldList {
            slots: (length > 0).then(|| fields.iter_mut().map(mem::take).collect()),
            length,
        }
    }

    /// Unshares the storage and returns the fields followed by `additional` empty slots.
    fn reserve_mut(&mut self, additional: usize) -> &mut [Field] {
        let length = usize::from(self.length);
        if self.slots.as_ref().map_or(0, |slots| slots.len()) < length + additional {
            let blanks = iter::repeat_with(Field::default).take(GROWTH_SLOTS);
            self.slots = Some(match self.slots.as_mut().and_then(Arc::get_mut) {
                Some(unique) => unique.iter_mut().map(mem::take).chain(blanks).collect(),
                None => self.iter().cloned().chain(blanks).collect(),
            });
        }
        self.slots
            .as_mut()
            .map_or(&mut [], |slots| &mut Arc::make_mut(slots)[..length + additional])
    }

    pub(crate) fn make_mut(&mut self) -> &mut [Field] {
        self.reserve_mut(0)
    }

    pub(crate) fn insert(&mut self, index: usize, field: Field) {
        let rest = &mut self.reserve_mut(1)[index..];
        rest.rotate_right(1);
        rest[0] = field;
        self.length += 1;
    }

    pub(crate) fn remove(&mut self, index: usize) -> Field {
        let rest = &mut self.make_mut()[index..];
        let field = mem::take(&mut rest[0]);
        rest.rotate_left(1);
        self.length -= 1;
        field
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&mut Field) -> bool) {
        let fields = self.make_mut();
        let mut kept = 0;
        for index in 0..fields.len() {
            if keep(&mut fields[index]) {
                fields.swap(usize::from(kept), index);
                kept += 1;
            } else {
                fields[index] = Field::default();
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
