//! Divides the end-to-end tests between `make test` and `make test-all`, by their names.

use libtest_mimic::Trial;

use crate::{Requirement, build_trial};

/// The Make targets that run a test in `tests/`. A crate's own tests always run in both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    /// `make test` and `make test-all`. The test is the one proof that its feature works.
    Smoke,
    /// `make test-all`, and `make test-ci` unless `.config/nextest.toml` leaves the test out.
    Full,
}

impl Tier {
    /// Returns the full name of a test. `.config/nextest.toml` selects by the component `smoke`.
    pub fn format_name(self, module: &str, test: &str) -> String {
        let marker = if self == Self::Smoke { "smoke" } else { "" };
        Vec::from_iter([module, marker, test].into_iter().filter(|part| !part.is_empty()))
            .join("::")
    }
}

/// The columns of a matrix: different ways to run the same check, such as with and without root.
pub trait Variant: Copy + Send + 'static {
    /// Every variant, with the name that it adds to a test.
    const ALL: &[(&str, Self)];
}

/// Returns a test `ROW::VARIANT` for each variant. One is in `tier`, the rest in [`Tier::Full`].
///
/// The row's name chooses that one. That spreads a table over the variants, and a new row does not
/// change the choice for the others.
pub fn build_variants<V: Variant>(
    row: &str,
    tier: Tier,
    requirements: &[Requirement],
    check: impl FnOnce(V) + Clone + Send + 'static,
) -> Vec<Trial> {
    let chosen = row.bytes().map(usize::from).sum::<usize>() % V::ALL.len();
    let build = |(position, &(name, variant)): (usize, &(&str, V))| {
        let tier = if position == chosen { tier } else { Tier::Full };
        let check = check.clone();
        build_trial(tier.format_name(row, name), requirements, move || check(variant))
    };
    V::ALL.iter().enumerate().map(build).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Variant for bool {
        const ALL: &[(&str, Self)] = &[("off", false), ("on", true)];
    }

    #[test]
    fn each_row_has_all_variants_and_at_most_one_smoke_test() {
        let list_names = |row, tier| {
            let trials = build_variants(row, tier, &[], |_: bool| {});
            Vec::from_iter(trials.iter().map(|trial| trial.name().to_owned()))
        };
        assert_eq!(list_names("a", Tier::Smoke), ["a::off", "a::smoke::on"]);
        assert_eq!(list_names("b", Tier::Smoke), ["b::smoke::off", "b::on"]);
        assert_eq!(list_names("b", Tier::Full), ["b::off", "b::on"]);
    }
}
