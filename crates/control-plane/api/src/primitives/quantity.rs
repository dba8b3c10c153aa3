//! Resource quantities such as `100m`, `1.5Gi` and `2e3`, with exact integer arithmetic and
//! canonical formatting (API reference, Quantity).

use std::{borrow::Cow, fmt};

/// An amount in billionths (nano) of its unit; finer fractions are rounded up (away from zero),
/// magnitudes are capped at 2^63-1 units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Quantity {
    /// The amount in billionths of the unit.
    pub nano: i128,
}

const NANO: i128 = 1_000_000_000;
const MICRO: i128 = 1_000_000;
const CAP: i128 = i64::MAX as i128 * NANO;
/// Maximum input length. More digits could not change a capped value.
const MAX_TEXT_BYTES: usize = 64;

/// The suffix style of a quantity, which its canonical form preserves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SuffixFormat {
    Decimal,
    Binary,
    Exponent,
}

/// An error from parsing a quantity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The string is not a number with an optional known suffix, or is longer than 64 bytes.
    #[error(
        "quantities must match the regular expression \
         '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'"
    )]
    Malformed,
}

const DECIMAL: &[(&str, i32)] = &[
    ("n", -9),
    ("u", -6),
    ("m", -3),
    ("", 0),
    ("k", 3),
    ("M", 6),
    ("G", 9),
    ("T", 12),
    ("P", 15),
    ("E", 18),
];
const BINARY: &[(&str, u32)] =
    &[("Ki", 10), ("Mi", 20), ("Gi", 30), ("Ti", 40), ("Pi", 50), ("Ei", 60)];

fn parse(text: &str) -> Result<(Quantity, SuffixFormat), QuantityError> {
    if text.is_empty() || text.len() > MAX_TEXT_BYTES {
        return Err(QuantityError::Malformed);
    }
    let (negative, rest) = match text.as_bytes()[0] {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
    let (number, suffix) = rest.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return Err(QuantityError::Malformed);
    }
    let (exponent, shift, format) = parse_suffix(suffix).ok_or(QuantityError::Malformed)?;
    // digits * 10^(exponent - fraction digits + 9) * 2^shift billionths
    let digits = if fraction.is_empty() {
        Cow::Borrowed(whole)
    } else {
        Cow::Owned(format!("{whole}{fraction}"))
    };
    let power = exponent - fraction.len() as i32 + 9;
    let nano = scale_digits(digits.trim_start_matches('0'), power, shift);
    Ok((Quantity { nano: if negative { -nano } else { nano } }, format))
}

/// Parses a suffix into its decimal exponent, binary shift and format.
fn parse_suffix(suffix: &str) -> Option<(i32, u32, SuffixFormat)> {
    if let Some((_, exponent)) = DECIMAL.iter().find(|(name, _)| *name == suffix) {
        return Some((*exponent, 0, SuffixFormat::Decimal));
    }
    if let Some((_, shift)) = BINARY.iter().find(|(name, _)| *name == suffix) {
        return Some((0, *shift, SuffixFormat::Binary));
    }
    let digits = suffix.strip_prefix(['e', 'E'])?;
    let unsigned = digits.strip_prefix(['+', '-']).unwrap_or(digits);
    if unsigned.is_empty() || !unsigned.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    // Huge exponents saturate, and `scale_digits` caps or rounds the result.
    let magnitude = unsigned.parse::<i32>().unwrap_or(i32::MAX / 4).min(i32::MAX / 4);
    Some((if digits.starts_with('-') { -magnitude } else { magnitude }, 0, SuffixFormat::Exponent))
}

/// Computes `digits * 10^power * 2^shift`, rounded up and capped.
fn scale_digits(digits: &str, power: i32, shift: u32) -> i128 {
    if digits.is_empty() {
        return 0;
    }
    if power >= 0 {
        let (Ok(value), Some(factor)) =
            (digits.parse::<i128>(), 10i128.checked_pow(power.unsigned_abs()))
        else {
            return CAP;
        };
        return value.saturating_mul(factor).saturating_mul(1 << shift).min(CAP);
    }
    // Digits below one billionth only affect rounding, unless the shift scales them up. Keep as
    // many as fit in an `i128`.
    let mut drop = power.unsigned_abs() as usize;
    let mut digits = digits;
    let mut round_up = false;
    while drop > 0 && digits.len() > 20 {
        let (head, last) = digits.split_at(digits.len() - 1);
        round_up |= last != "0";
        digits = head;
        drop -= 1;
    }
    let value = digits.parse::<i128>().unwrap_or(CAP).saturating_mul(1 << shift);
    if drop > 38 {
        return 1;
    }
    let divisor = 10i128.pow(drop as u32);
    // Cap first so that rounding up cannot overflow.
    let mut nano = (value / divisor).min(CAP);
    if value % divisor != 0 || round_up {
        nano += 1;
    }
    nano.min(CAP)
}

impl Quantity {
    /// Parses a quantity in any format.
    ///
    /// # Errors
    ///
    /// Returns [`QuantityError::Malformed`] if `text` is not a quantity.
    pub fn parse(text: &str) -> Result<Self, QuantityError> {
        parse(text).map(|(quantity, _)| quantity)
    }
    /// Creates a quantity from whole units.
    pub fn from_value(value: i64) -> Self {
        Quantity { nano: i128::from(value) * NANO }
    }
    /// Creates a quantity from thousandths.
    pub fn from_milli(milli: i64) -> Self {
        Quantity { nano: i128::from(milli) * MICRO }
    }
    /// Returns the amount in thousandths, rounded up and saturating.
    pub fn milli(&self) -> i64 {
        clamp(div_ceil(self.nano, MICRO))
    }
    /// Returns the amount in whole units, rounded up and saturating.
    pub fn value(&self) -> i64 {
        clamp(div_ceil(self.nano, NANO))
    }
    /// Adds two quantities, saturating at the cap.
    pub fn saturating_add(self, other: Self) -> Self {
        Quantity { nano: self.nano.saturating_add(other.nano).clamp(-CAP, CAP) }
    }
    /// Returns true if the amount is below zero.
    pub fn is_negative(&self) -> bool {
        self.nano < 0
    }
    /// Returns true if the amount is a whole number of units.
    pub fn is_integer(&self) -> bool {
        self.nano % NANO == 0
    }
}

/// Returns true if `text` is known to be canonical without parsing it.
///
/// Up to three digits can never move to a larger suffix. Exa suffixes are excluded because they may
/// exceed the cap.
pub fn is_trivially_canonical(text: &str) -> bool {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let suffix = &text[digits..];
    let is_known_suffix = || {
        DECIMAL.iter().any(|(name, _)| *name == suffix)
            || BINARY.iter().any(|(name, _)| *name == suffix)
    };
    text == "0"
        || ((1..=3).contains(&digits)
            && !text.starts_with('0')
            && !suffix.starts_with('E')
            && is_known_suffix())
}

/// Returns the canonical form: the same suffix style, no fraction and the largest exact suffix.
/// `1024Mi` becomes `1Gi` and `0.5` becomes `500m`.
///
/// # Errors
///
/// Returns [`QuantityError::Malformed`] if `text` is not a quantity.
pub fn canonicalize(text: &str) -> Result<String, QuantityError> {
    parse(text).map(|(quantity, format)| format_quantity(quantity, format))
}

/// Formats a size as an exact quantity, with a binary suffix if it is a multiple of 1024.
pub fn format_bytes(bytes: impl Into<i128>) -> String {
    let bytes: i128 = bytes.into();
    let text = if bytes % 1024 == 0 { format!("{}Ki", bytes / 1024) } else { bytes.to_string() };
    canonicalize(&text).unwrap_or(text)
}

/// Formats a size with at most one decimal, such as `164B`, `64Mi` or `7.8Gi`.
pub fn format_size(bytes: u64) -> String {
    let units = [(40, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")];
    let (shift, unit) = units.into_iter().find(|(shift, _)| bytes >> shift > 0).unwrap_or((0, "B"));
    let number = format!("{:.1}", bytes as f64 / (1_u64 << shift) as f64);
    format!("{}{unit}", number.trim_end_matches(".0"))
}

/// Rounds a canonical quantity away from zero to thousandths, so `100u` becomes `1m`. Returns
/// `None` if it needs no rounding or is invalid.
pub fn round_to_milli(canonical: &str) -> Option<String> {
    if !canonical.ends_with(['u', 'n']) && !canonical.contains("e-") {
        return None;
    }
    let (Quantity { nano }, format) = parse(canonical).ok()?;
    (nano % MICRO != 0).then(|| {
        format_quantity(
            Quantity { nano: nano.signum() * div_ceil(nano.abs(), MICRO) * MICRO },
            format,
        )
    })
}

fn format_quantity(quantity: Quantity, format: SuffixFormat) -> String {
    match format {
        SuffixFormat::Binary if quantity.is_integer() && quantity.nano.abs() >= 1024 * NANO => {
            format_binary(quantity.nano / NANO)
        }
        SuffixFormat::Binary | SuffixFormat::Decimal => quantity.to_string(),
        SuffixFormat::Exponent => format_decimal(quantity.nano, |exponent| {
            if exponent == 0 { String::new() } else { format!("e{exponent}") }
        }),
    }
}

impl fmt::Display for Quantity {
    /// Formats the quantity with a decimal SI suffix.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format_decimal(self.nano, |exponent| {
            DECIMAL
                .iter()
                .find(|(_, e)| *e == exponent)
                .map_or_else(|| format!("e{exponent}"), |(name, _)| (*name).to_owned())
        });
        formatter.write_str(&text)
    }
}

fn format_decimal(nano: i128, suffix: impl Fn(i32) -> String) -> String {
    if nano == 0 {
        return "0".into();
    }
    let mut mantissa = nano;
    let mut exponent = -9;
    while mantissa % 1000 == 0 && exponent < 18 {
        mantissa /= 1000;
        exponent += 3;
    }
    format!("{mantissa}{}", suffix(exponent))
}

fn format_binary(value: i128) -> String {
    let mut mantissa = value;
    let mut step = 0;
    while mantissa % 1024 == 0 && step < BINARY.len() {
        mantissa /= 1024;
        step += 1;
    }
    let suffix = if step == 0 { "" } else { BINARY[step - 1].0 };
    format!("{mantissa}{suffix}")
}

fn div_ceil(value: i128, unit: i128) -> i128 {
    value.div_euclid(unit) + i128::from(value.rem_euclid(unit) != 0)
}

fn clamp(value: i128) -> i64 {
    i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rounding_to_thousandths() {
        let rows = [
            ("100u", Some("1m")),
            ("-1n", Some("-1m")),
            ("1999001u", Some("2")),
            ("1e-6", Some("1e-3")),
            ("5e-3", None),
            ("1m", None),
        ];
        for (text, rounded) in rows {
            assert_eq!(round_to_milli(text).as_deref(), rounded, "{text}");
        }
    }

    #[test]
    fn parses_and_canonicalizes() {
        for (text, milli, value, canonical_text) in [
            ("0", 0, 0, "0"),
            ("1", 1000, 1, "1"),
            ("100m", 100, 1, "100m"),
            ("0.5", 500, 1, "500m"),
            (".5", 500, 1, "500m"),
            ("2.", 2000, 2, "2"),
            ("1500m", 1500, 2, "1500m"),
            ("1000m", 1000, 1, "1"),
            ("1.5Gi", 1_610_612_736_000, 1_610_612_736, "1536Mi"),
            ("1024Mi", 1_073_741_824_000, 1_073_741_824, "1Gi"),
            ("0.5Ki", 512_000, 512, "512"),
            ("2e3", 2_000_000, 2000, "2e3"),
            ("15e2", 1_500_000, 1500, "1500"),
            ("1E3", 1_000_000, 1000, "1e3"),
            ("5E-3", 5, 1, "5e-3"),
            ("128M", 128_000_000_000, 128_000_000, "128M"),
            ("1000k", 1_000_000_000, 1_000_000, "1M"),
            ("+3", 3000, 3, "3"),
            ("-1", -1000, -1, "-1"),
            ("-1500m", -1500, -1, "-1500m"),
            ("1n", 1, 1, "1n"),
            ("0.1n", 1, 1, "1n"),
            ("1u", 1, 1, "1u"),
            ("9223372036854775807", i64::MAX, i64::MAX, "9223372036854775807"),
            ("10E", i64::MAX, i64::MAX, "9223372036854775807"),
            ("1e99999", i64::MAX, i64::MAX, "9223372036854775807"),
            ("1e-99999", 1, 1, "1e-9"),
            ("10111111111119530.68547758003Pi", i64::MAX, i64::MAX, "9223372036854775807"),
        ] {
            let quantity = Quantity::parse(text).unwrap();
            assert_eq!((quantity.milli(), quantity.value()), (milli, value), "{text}");
            assert_eq!(canonicalize(text).unwrap(), canonical_text, "{text}");
            assert!(!is_trivially_canonical(text) || text == canonical_text, "{text}");
            assert_eq!(Quantity::parse(&canonicalize(text).unwrap()).unwrap(), quantity, "{text}");
        }
    }

    #[test]
    fn rejects_malformed_quantities() {
        for text in [
            "", " ", "a", "1x", "1 Gi", "1..2", "1.2.3", "--1", "1ki", "1KI", "e3", ".", "1e",
            "1e+", "1mi", "ä", "+",
        ] {
            // "1E" is one exa, but "1e" is invalid.
            assert!(Quantity::parse(text).is_err(), "{text:?}");
        }
        assert_eq!(Quantity::parse("1E").unwrap().value(), 1_000_000_000_000_000_000);
    }

    #[test]
    fn order_and_sums() {
        let q = |text| Quantity::parse(text).unwrap();
        assert!(q("1Gi") > q("1G") && q("999m") < q("1") && q("1024Ki") == q("1Mi"));
        assert_eq!(q("100m").saturating_add(q("0.9")), q("1"));
        assert_eq!(Quantity::from_milli(250).to_string(), "250m");
        assert_eq!(Quantity::from_value(3_000).to_string(), "3k");
        assert!(q("-1").is_negative() && q("1").is_integer() && !q("1m").is_integer());
    }

    proptest! {
        #[test]
        fn canonical_is_a_fixed_point(
            text in "[-+]?[0-9]{1,12}(\\.[0-9]{0,6})?(n|u|m|k|M|G|T|Ki|Mi|Gi|Ti|e[0-9]|E-[0-9])?"
        ) {
            let once = canonicalize(&text).unwrap();
            prop_assert_eq!(canonicalize(&once).unwrap(), once.clone());
            prop_assert!(!is_trivially_canonical(&text) || text == once);
            prop_assert_eq!(Quantity::parse(&once).unwrap(), Quantity::parse(&text).unwrap());
        }
        #[test]
        fn never_panics(text in ".{0,80}") { let _ = canonicalize(&text); }
    }
}
