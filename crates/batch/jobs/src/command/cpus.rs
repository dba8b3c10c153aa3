//! `--cpus`, and the one CPU that a submitted item waits for without it.

use std::str::FromStr;

use k8s_openapi::{
    api::{batch::v1::Job, core::v1::Container},
    apimachinery::pkg::api::resource,
};
use piecework_api::{InvalidValue, quantity::Quantity};
use serde::{Deserialize, Serialize};

use crate::object::access::{main_container_mut, remove_keys, set_resource};

/// The value of `--cpus`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Cpus {
    /// An item has neither a request nor a limit.
    Zero,
    /// An item takes as many as its node has.
    All,
    /// A positive quantity.
    #[serde(untagged)]
    Amount(String),
}

impl FromStr for Cpus {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        match Quantity::parse(text).map(|cpus| cpus.milli()) {
            Ok(0) => Ok(Self::Zero),
            Ok(1..) => Ok(Self::Amount(text.to_owned())),
            _ if text == "all" => Ok(Self::All),
            _ => Err(InvalidValue::new("expected a number such as 2, 0.5 or 0, or \"all\"")),
        }
    }
}

impl Cpus {
    /// Sets the container's request and limit. `all` is the number that [`Self::All`] stands for.
    pub(crate) fn apply(&self, container: &mut Container, all: u32) {
        match self {
            Self::Amount(amount) => set_resource(container, "cpu", amount),
            Self::All => set_resource(container, "cpu", &all.max(1).to_string()),
            Self::Zero => {
                if let Some(resources) = &mut container.resources {
                    remove_keys(&mut resources.requests, &["cpu"]);
                    remove_keys(&mut resources.limits, &["cpu"]);
                }
            }
        }
    }
}

/// Requests one CPU for each item. It gets no limit, so it can use those that are idle.
pub(super) fn request_default(job: &mut Job) {
    let resources = main_container_mut(job).resources.get_or_insert_default();
    resources.requests.get_or_insert_default().insert("cpu".into(), resource::Quantity("1".into()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::spec::CommandSpec;
    use crate::{
        command::{build::build, caller::Caller, rerun::Template, spec::ExecutionSpec},
        object::access::{find_limit, find_variable, main_container},
        sweep::ItemList,
    };

    fn build_job(options: &CommandSpec) -> Job {
        build(options, None, &Caller { cpus: 6, ..Caller::default() }, [0; 5]).unwrap().1
    }

    fn submit(execution: ExecutionSpec) -> CommandSpec {
        CommandSpec { image: Some("a".into()), is_queued: true, execution, ..Default::default() }
    }

    fn with_cpus(text: &str) -> ExecutionSpec {
        ExecutionSpec { cpus: Some(text.parse().unwrap()), ..Default::default() }
    }

    fn with_parallelism() -> ExecutionSpec {
        ExecutionSpec { parallelism: Some(8), ..Default::default() }
    }

    /// Returns the request and the limit, after checking that thread counts follow the limit.
    fn read_cpus(job: &Job) -> [Option<&str>; 2] {
        let container = main_container(job);
        let requests = container.resources.as_ref().and_then(|all| all.requests.as_ref());
        let limit = find_limit(container, "cpu");
        assert_eq!(find_variable(container, "GOMAXPROCS").is_some(), limit.is_some());
        [requests.and_then(|all| all.get("cpu")).map(|amount| &*amount.0), limit]
    }

    #[test]
    fn only_cpus_changes_what_a_submitted_item_waits_for() {
        let plain = submit(ExecutionSpec::default());
        let with_gpu = ExecutionSpec { gpus: "1".parse().ok(), ..Default::default() };
        for (options, expected) in [
            (plain.clone(), [Some("1"), None]),
            (submit(with_parallelism()), [Some("1"), None]),
            (submit(with_gpu), [Some("1"), None]),
            (CommandSpec { gang: Some(4), ..plain.clone() }, [Some("1"), None]),
            (submit(with_cpus("0")), [None, None]),
            (submit(with_cpus("0.5")), [Some("0.5"); 2]),
            (submit(with_cpus("all")), [Some("6"); 2]),
            (CommandSpec { is_queued: false, ..submit(with_parallelism()) }, [None, None]),
        ] {
            let job = build_job(&options);
            assert_eq!(read_cpus(&job), expected, "{options:?}");
            assert_eq!(CommandSpec::from_job(&job).unwrap(), options);
        }
    }

    #[test]
    fn only_cpus_changes_what_a_rerun_waits_for() {
        for (first, execution, expected) in [
            (ExecutionSpec::default(), with_parallelism(), [Some("1"), None]),
            (ExecutionSpec::default(), with_cpus("0"), [None, None]),
            (with_cpus("0"), with_parallelism(), [None, None]),
            (with_cpus("0"), with_cpus("all"), [Some("3"); 2]),
            (with_cpus("2"), with_cpus("0"), [None, None]),
        ] {
            let job = build_job(&submit(first));
            let items = ItemList::from_job(&job, 0);
            let template = Template { newest: &job, first: &job, items: &items };
            let changes = CommandSpec { execution, ..Default::default() };
            let caller = Caller { cpus: 3, ..Caller::default() };
            let (.., rerun) = template.derive(&changes, None, Some(&caller), [0; 5]).unwrap();
            assert_eq!(read_cpus(&rerun), expected, "{changes:?}");
        }
    }

    #[test]
    fn rejects_negative_numbers_and_other_words() {
        for text in ["-1", "zero", "ALL"] {
            assert!(text.parse::<Cpus>().is_err(), "{text}");
        }
    }
}
