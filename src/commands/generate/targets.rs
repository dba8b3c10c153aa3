//! Renders docs/reference/targets.md from the table by which options are refused.

use piecework_jobs::command::targets::{OPTIONS, Support};

use super::markdown::NOTICE;

pub fn render() -> String {
    let mut page = format!(
        "# Options by target\n\n{NOTICE}\n\n\
         A refused option ends the command with exit code 2, before a Job exists. See also\n\
         [what differs on Kubernetes](../guide/kubernetes.md#submitting-jobs).\n\n\
         | Option | Local run | piecework server | Kubernetes |\n|---|---|---|---|\n"
    );
    for (flag, targets) in OPTIONS {
        let cells = targets.map(|support| match support {
            Support::Full => "Yes".to_owned(),
            Support::Limited(note) => format!("Yes. {note}"),
            Support::Refused => "Refused".to_owned(),
        });
        page += &format!("| `{flag}` | {} |\n", cells.join(" | "));
    }
    page
}
