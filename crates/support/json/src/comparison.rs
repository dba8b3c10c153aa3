//! Compares values with Rust strings, integers and booleans, as in `object["kind"] == "Pod"`. Types
//! are not coerced, so `"1"` differs from `1`.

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
    str, &str, String, Text => |value, text| value.as_str().map(str::as_bytes) == Some(
        text.as_bytes()
    );
    bool => |value, boolean| value.as_bool() == Some(*boolean);
    i32, i64, u16, u32, u64, usize => |value, number| value.as_number() == Some(&(*number).into());
}
