//! The `json!` macro.

/// Builds a value from a JSON literal: `json!({"name": name, "ports": [80, port],
/// (computed.name()): null})`.
///
/// Expressions are borrowed and must implement `ToValue`. A key of more than one token needs
/// parentheses.
#[macro_export]
macro_rules! json {
    // The `@` rules consume one element or field at a time. `tt` is tried first, since nested JSON
    // is not a Rust expression.
    (@list [$($done:expr,)*]) => { $crate::Value::Array(vec![$($done),*]) };
    (@list [$($done:expr,)*] $next:tt $(, $($rest:tt)*)?) => {
        $crate::json!(@list [$($done,)* $crate::json!($next),] $($($rest)*)?)
    };
    (@list [$($done:expr,)*] $next:expr $(, $($rest:tt)*)?) => {
        $crate::json!(@list [$($done,)* $crate::json!($next),] $($($rest)*)?)
    };
    (@name ($name:expr)) => { $crate::Text::new(::std::convert::AsRef::<str>::as_ref(&$name)) };
    (@name $name:literal) => { $crate::Text::new_static($name) };
    (@name $name:tt) => { $crate::json!(@name ($name)) };
    (@fields [$($done:expr,)*]) => {
        $crate::Value::Object($crate::Map::take_from(&mut [$($done),*]))
    };
    (@fields [$($done:expr,)*] $name:tt : $value:tt $(, $($rest:tt)*)?) => {
        $crate::json!(
            @fields [$($done,)* ($crate::json!(@name $name), $crate::json!($value)),] $($($rest)*)?
        )
    };
    (@fields $done:tt $name:tt : $value:expr $(, $($rest:tt)*)?) => {
        $crate::json!(@fields $done $name: $value $(, $($rest)*)?)
    };
    (null) => { $crate::Value::Null };
    ([$($elements:tt)*]) => { $crate::json!(@list [] $($elements)*) };
    ({}) => { $crate::Value::Object($crate::Map::new()) };
    ({$($fields:tt)+}) => { $crate::json!(@fields [] $($fields)+) };
    ($other:expr) => { $crate::ToValue::to_value(&$other) };
}
