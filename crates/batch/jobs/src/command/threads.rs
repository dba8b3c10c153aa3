//! Sizes thread pools by `--cpus`, because most libraries count the host's CPUs instead.

use k8s_openapi::api::core::v1::{Container, EnvVarSource, ResourceFieldSelector};

use crate::object::access::{add_reference, find_limit, find_variable};

const OPENMP: &str = "OMP_NUM_THREADS";
/// These libraries fall back to [`OPENMP`], so a default would override the user's choice there.
const OPENMP_FOLLOWERS: [&str; 2] = ["MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"];
const OTHERS: [&str; 6] = [
    "GOMAXPROCS",
    "LOKY_MAX_CPU_COUNT",
    "NUMBA_NUM_THREADS",
    "POLARS_MAX_THREADS",
    "PYTHON_CPU_COUNT",
    "RAYON_NUM_THREADS",
];

/// Sets the variables that the user has not set to the container's CPU limit, if it has one. The
/// downward API rounds that up.
pub fn update_defaults(container: &mut Container, is_inherited: impl Fn(&str) -> bool) {
    let names = [&[OPENMP][..], &OPENMP_FOLLOWERS, &OTHERS].concat();
    if let Some(variables) = &mut container.env {
        variables.retain(|variable| {
            variable.value_from.as_ref().is_none_or(|source| source.resource_field_ref.is_none())
                || names.iter().all(|name| variable.name != *name)
        });
    }
    if find_limit(container, "cpu").is_none() {
        return;
    }
    let is_set = |name: &str| is_inherited(name) || find_variable(container, name).is_some();
    let is_chosen =
        |name: &&str| is_set(name) || (OPENMP_FOLLOWERS.contains(name) && is_set(OPENMP));
    for name in Vec::from_iter(names.into_iter().filter(|name| !is_chosen(name))) {
        let limit = ResourceFieldSelector { resource: "limits.cpu".into(), ..Default::default() };
        let source = EnvVarSource { resource_field_ref: Some(limit), ..Default::default() };
        add_reference(container, name, source);
    }
}
