//! Tests each rule with single cases, and with histories that a correct broker could have produced.
//!
//! A history lists the operations of clients, and `judge` returns the rules that it violates. In
//! `cases.txt`, a case is a line `== NAME`, a history, and a line with `=>` and the violated rules
//! or `nothing`. The text before the first case is an introduction.

mod model;

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::{Rule, judge};
use crate::history::History;

const CASES: &str = include_str!("../cases.txt");

/// One entry of `cases.txt`.
struct Case<'t> {
    name: &'t str,
    history: &'t str,
    /// Names of the rules that the history violates.
    expected: BTreeSet<String>,
}

fn cases() -> Vec<Case<'static>> {
    CASES.split("\n== ").skip(1).map(parse_case).collect()
}

fn parse_case(text: &str) -> Case<'_> {
    let (name, rest) = text.split_once('\n').expect("a name and a history");
    let (history, rest) = rest.split_once("=> ").expect("a verdict");

    let verdict = rest.lines().next().unwrap_or_default();
    let expected = verdict
        .split_whitespace()
        .filter(|word| *word != "nothing")
        .map(str::to_owned)
        .collect();

    Case {
        name,
        history,
        expected,
    }
}

#[test]
fn every_case_has_the_expected_verdict() {
    for case in cases() {
        let history: History = case
            .history
            .parse()
            .unwrap_or_else(|error| panic!("{}: {error}", case.name));

        let findings = judge(&history);

        let violated: BTreeSet<String> = findings
            .iter()
            .map(|finding| format!("{:?}", finding.rule))
            .collect();
        assert_eq!(violated, case.expected, "{}: {findings:#?}", case.name);
    }
}

#[test]
fn each_rule_has_a_case_that_breaks_it() {
    let broken: BTreeSet<String> = cases().into_iter().flat_map(|case| case.expected).collect();
    let all = [
        Rule::Phantom,
        Rule::Lost,
        Rule::Duplicate,
        Rule::Moved,
        Rule::Reordered,
        Rule::Aborted,
        Rule::WriteCycle,
        Rule::ReadCycle,
        Rule::Torn,
        Rule::Unstable,
        Rule::StablePastOpen,
        Rule::BeyondStable,
        Rule::Zombie,
        Rule::WatermarkBack,
        Rule::Skipped,
        Rule::Copy,
        Rule::OffsetBack,
        Rule::OffsetAborted,
        Rule::Hanging,
        Rule::Unread,
    ];

    let all: BTreeSet<String> = all.iter().map(|rule| format!("{rule:?}")).collect();
    assert_eq!(broken, all);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn a_correct_broker_is_never_accused(choices in prop::collection::vec(any::<u64>(), 1..250)) {
        let history = model::run(&choices, model::Fault::None);
        let findings = judge(&history);
        prop_assert!(findings.is_empty(), "{findings:#?}\n{history}");
    }
}

/// A broker model with one consistent fault must be detected by the corresponding rule.
#[test]
fn each_fault_of_the_model_is_found() {
    for (fault, rule) in [
        (model::Fault::LosesAcknowledged, Rule::Lost),
        (model::Fault::WritesTwice, Rule::Duplicate),
        (model::Fault::ShowsAborted, Rule::Aborted),
        (model::Fault::TearsCommits, Rule::Torn),
        (model::Fault::LetsZombiesWrite, Rule::Zombie),
        (model::Fault::KeepsAbortedOffsets, Rule::OffsetAborted),
    ] {
        let caught = (0..20u64).any(|seed| {
            let choices: Vec<u64> = (0..400u64)
                .map(|n| model::scramble(seed * 1000 + n))
                .collect();
            let findings = judge(&model::run(&choices, fault));
            findings.iter().any(|finding| finding.rule == rule)
        });
        assert!(caught, "{fault:?} was not found");
    }
}
