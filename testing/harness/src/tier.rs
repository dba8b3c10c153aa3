//! Divides the tests between `make test` and `make test-all`, by their names.
//!
//! `.config/nextest.toml` leaves every test in a module `extended` out of `make test`.

use libtest_mimic::Trial;

use crate::{Requirement, build_trial};

/// Turns `module::test` into `module::extended::test`, which only `make test-all` runs.
pub fn mark_extended(name: &str) -> String {
    match name.rsplit_once("::") {
        Some((module, test)) => format!("{module}::extended::{test}"),
        None => format!("extended::{name}"),
    }
}

/// The columns of a matrix: different ways to run the same check, such as with and without root.
pub trait Variant: Copy + Send + 'static {
    /// Every variant, with the name that it adds to a test.
    const ALL: &[(&str, Self)];
}

/// Returns a test `ROW::VARIANT` for each variant, of which `make test` runs one.
///
/// The row's name chooses that one. A table therefore uses all variants, and a new row does not
/// change the choice for the others.
pub fn build_variants<V: Variant>(
    row: &str,
    requirements: &[Requirement],
    check: impl FnOnce(V) + Clone + Send + 'static,
) -> Vec<Trial> {
    let chosen = row.bytes().map(usize::from).sum::<usize>() % V::ALL.len();
    let build = |(position, &(variant_name, variant)): (usize, &(&str, V))| {
        let name = format!("{row}::{variant_name}");
        let keeps_name = position == chosen || row.contains("extended::");
        let name = if keeps_name { name } else { mark_extended(&name) };
        let check = check.clone();
        build_trial(name, requirements, move || check(variant))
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
    fn each_row_has_all_variants_and_one_in_the_default_tier() {
        let list_names = |row| {
            let trials = build_variants(row, &[], |_: bool| {});
            Vec::from_iter(trials.iter().map(|trial| trial.name().to_owned()))
        };
        assert_eq!(list_names("a"), ["a::extended::off", "a::on"]);
        assert_eq!(list_names("b"), ["b::off", "b::extended::on"]);
        assert_eq!(list_names("extended::b"), ["extended::b::off", "extended::b::on"]);
    }
}
