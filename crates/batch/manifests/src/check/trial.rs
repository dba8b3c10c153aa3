//! Rehearses the suggested command, so that one report also has the blockers that others hide.

use piecework_explain::Argument;

use super::{Check, host::CheckHost, rehearsal};
use crate::{
    adapt,
    document::Document,
    error::RunError,
    finding::{Finding, Report},
    limits::MAX_ADAPT_ROUNDS,
    remedy::Advisor,
};

impl Check<'_> {
    /// Adds `findings` to `report`, applies their remedies to `documents`, and repeats that with
    /// the findings of the result.
    pub(super) async fn try_remedies(
        &self,
        host: &dyn CheckHost,
        advisor: &Advisor<'_>,
        mut documents: Vec<Document>,
        mut findings: Vec<Finding>,
        report: &mut Report,
    ) -> Result<(), RunError> {
        let mut tried = Vec::from_iter(self.options.adapt.then_some(Argument::ADAPT));
        for _ in 0..MAX_ADAPT_ROUNDS {
            advisor.advise(&documents, &mut findings);
            report.add(&documents, &findings, &tried);
            let mut arguments = report.list_arguments();
            arguments.retain(|argument| !tried.contains(argument));
            tried.extend(arguments.iter().cloned());
            let mut has_changed = false;
            for argument in &arguments {
                has_changed |= advisor.try_argument(&mut documents, argument);
            }
            let namespace = advisor.namespace();
            // As in a run, `--adapt` acts on what the other arguments leave.
            let adapts = tried.contains(&Argument::ADAPT);
            if !has_changed
                && (!adapts || adapt::adapt(&mut documents, &findings, namespace).is_empty())
            {
                break;
            }
            let client = host.start_server(rehearsal::has_dependencies(&documents)).await?;
            let api = self.connect(client, false);
            findings =
                rehearsal::rehearse(&api, host, &documents, namespace, adapts, self.is_strict)
                    .await?
                    .findings;
        }
        Ok(())
    }
}
