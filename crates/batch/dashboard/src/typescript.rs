//! Generates the front end's types from the views, and checks that the committed file is current.

use std::{collections::BTreeMap, env, fs};

use ts_rs::{Config, TS, TypeVisitor};

use crate::{ApiError, actions::ActionResult, views};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../ui/src/api/types.ts");
const HEADER: &str = "\
// Generated from crates/batch/dashboard by `make ui-types`. Do not edit.
// The JSON that the gateway serves under /ui/api. Times are RFC 3339 strings.
";

/// The declarations of the visited types and of all that they contain, by name.
#[derive(Default)]
struct Declarations(BTreeMap<String, String>);

impl TypeVisitor for Declarations {
    fn visit<T: TS + 'static + ?Sized>(&mut self) {
        // Primitives and containers have no declaration.
        if T::output_path().is_none() {
            return;
        }
        let config = Config::new().with_large_int("number");
        let text = format!("\n{}export {}\n", T::docs().unwrap_or_default(), T::decl(&config));
        match self.0.insert(T::ident(&config), text.clone()) {
            Some(earlier) => assert_eq!(earlier, text, "two types have the same name"),
            None => T::visit_dependencies(self),
        }
    }
}

#[test]
fn committed_types_are_current() {
    let mut types = Declarations::default();
    types.visit::<ActionResult>();
    types.visit::<ApiError>();
    types.visit::<crate::views::queue::Queue>();
    types.visit::<views::attempts::AttemptList>();
    types.visit::<views::cron_jobs::CronJobList>();
    types.visit::<views::files::CollectedFiles>();
    types.visit::<views::form_manifest::QuickJob>();
    types.visit::<views::items::ItemList>();
    types.visit::<views::job::JobDetail>();
    types.visit::<views::jobs::JobList>();
    types.visit::<views::nodes::NodeList>();
    types.visit::<views::session::Permissions>();
    types.visit::<views::session::Session>();
    types.visit::<views::statistics::StatisticsView>();
    types.visit::<views::usage::DailyUsage>();
    types.visit::<views::verdict::VerdictView>();
    types.visit::<views::workload::LiveUsage>();
    let text = format!("{HEADER}{}", String::from_iter(types.0.into_values())).replace(" \n", "\n");
    if env::var_os("UPDATE_TYPES").is_some() {
        fs::write(PATH, &text).unwrap();
    }
    assert!(fs::read_to_string(PATH).unwrap() == text, "{PATH} is stale; run `make ui-types`");
}
