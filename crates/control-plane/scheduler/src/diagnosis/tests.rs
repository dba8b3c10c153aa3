//! Tests that a [`Diagnosis`] survives its text form.

use proptest::{collection::vec, option, prelude::*, sample::select};

use super::*;

fn generate_fit_error() -> impl Strategy<Value = FitError> {
    let shortages = ["cpu", "a.io/gpu"].map(|name| Rejection::Insufficient(name.into()));
    let rejected =
        vec(select([&Rejection::FIXED[..], &shortages].concat()), 1..30).prop_map(|all| {
            let nodes = all.len();
            let mut reasons = RejectionCounts::default();
            all.into_iter().for_each(|reason| reasons.add(reason));
            FitError::Rejected { nodes, reasons }
        });
    let others = vec![
        FitError::NoNodes,
        FitError::Other { nodes: 2, cause: "spec.a is not supported by this scheduler".into() },
        FitError::Unrecognized("the queue is closed".into()),
    ];
    let claims = select(vec![
        ClaimProblem::Missing("a.b".into()),
        ClaimProblem::NotCreated("a".into()),
        ClaimProblem::Deleting("a".into()),
        ClaimProblem::Lost { claim: "a".into(), volume: "b".into() },
        ClaimProblem::Unbound,
    ]);
    let claims = claims.prop_map(|problem| FitError::Claim { nodes: 2, problem });
    prop_oneof![rejected, claims, select(others)]
}

proptest! {
    #[test]
    fn round_trips(
        fit_error in option::of(generate_fit_error()),
        preemption in option::of(generate_fit_error().prop_map(|error| error.to_string())),
        gang in option::of(select(vec![
            GangWait::Pods(2),
            GangWait::Capacity(30),
            GangWait::NeverFits(400),
        ])),
        reserved_node in option::of(Just("node-1.example".to_owned())),
    ) {
        let diagnosis = Diagnosis { fit_error, preemption, gang, reserved_node };
        prop_assert_eq!(Diagnosis::parse(&diagnosis.to_string()), diagnosis);
    }
}

#[test]
fn finds_known_reasons_among_those_of_another_scheduler() {
    let first = "0/2 nodes are available: 1 Insufficient a.io/gpu2, 1 node(s) had taint {a: b}";
    let diagnosis = Diagnosis::parse(&format!("{first}. preemption: 1 Insufficient cpu."));
    assert_eq!(diagnosis.summarize(), first);
    assert!(diagnosis.lacks("a.io/gpu2"));
    assert!(!diagnosis.lacks("a.io/gpu") && !diagnosis.lacks("cpu"));
}
