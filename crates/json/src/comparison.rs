//! Values beside Rust's own: `object["kind"] == "Pod"`.
//!
//! In: a value and a text, a number or a truth. Out: whether it is that. Never: equality across types (`"1"` is not `1`).

use crate::{Text, Value};

macro_rules! comparable {
    ($($($other:ty),+ => |$value:ident, $plain:ident| $equal:expr;)*) => {$($(
        impl PartialEq<$other> for Value {
            fn eq(&self, $plain: &$other) -> bool {
                let $value = self;
                $equal
            }
        }
    )+)*};
}

comparable! {
    str, &str, String, Text => |value, text| value.as_str().map(str::as_bytes) == Some(text.as_bytes());
    bool => |value, truth| value.as_bool() == Some(*truth);
    i32, i64, u16, u32, u64, usize => |value, number| value.as_number() == Some(&(*number).into());
}
