//! Compares both dialects with recorded results of the Java libraries, and tests the limits.

use proptest::prelude::*;

use super::*;

/// Returns the results for one line of `testdata/results.txt`, in the form of its last three
/// columns.
fn results(expression: &str, text: &str) -> [String; 3] {
    let invalid = |_| "invalid".to_owned();
    let whole = JavaPattern::whole(expression, Limits::NAMES);
    let found = JavaPattern::anywhere(expression, Limits::NAMES)
        .map(|pattern| format_matches(&pattern, text));

    let re2 = Re2Pattern::for_text(expression).map(|pattern| pattern.matches(text));
    if text.is_ascii() {
        let for_topics = Re2Pattern::for_topics(expression).map(|pattern| pattern.matches(text));
        assert_eq!(for_topics, re2, "{expression}");
    }

    [
        whole.map_or_else(invalid, |pattern| {
            pattern.is_match(text).unwrap().to_string()
        }),
        found.unwrap_or_else(invalid),
        re2.map_or_else(invalid, |is_match| is_match.to_string()),
    ]
}

/// Formats the group ranges of all matches, such as `[0..2,- 2..3,2..3]`. A group that did not
/// participate is `-`.
fn format_matches(pattern: &JavaPattern, text: &str) -> String {
    let mut matches = Vec::new();
    for found in pattern.find_all(text, usize::MAX).unwrap() {
        let groups: Vec<String> = found
            .groups
            .iter()
            .map(|group| match group {
                Some(range) => format!("{range:?}"),
                None => "-".to_owned(),
            })
            .collect();
        matches.push(groups.join(","));
    }

    format!("[{}]", matches.join(" "))
}

#[test]
fn results_are_those_of_the_java_libraries() {
    let lines = include_str!("testdata/results.txt").lines();
    let mut differences = Vec::new();
    for line in lines.filter(|line| !line.starts_with('#')) {
        let columns: Vec<&str> = line.split('\t').collect();
        let text = columns[1].replace("<LF>", "\n").replace("<CR>", "\r");
        let results = results(columns[0], &text);
        if results != columns[2..] {
            differences.push(format!("{line}\n    but got {results:?}"));
        }
    }

    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn constructs_without_a_translation_are_rejected() {
    for expression in [
        r"\p{InGreek}",
        r"\X",
        r"\Ga",
        r"(?i)(a)\1",
        "[a&&]",
        r"\p{IsNothing}",
    ] {
        let error = JavaPattern::whole(expression, Limits::NAMES).unwrap_err();
        assert!(
            matches!(error, PatternError::Unsupported(_)),
            "{expression}: {error}"
        );
    }
}

#[test]
fn backtracking_is_limited() {
    let text = "a".repeat(60);
    let exponential = JavaPattern::whole("(?:a(?=a)|a)*b?(?<!a)", Limits::NAMES).unwrap();
    assert_eq!(exponential.is_match(&text), Err(MatchError));
    assert!(exponential.find_all(&text, 1).is_err());

    // This takes exponential time in Java, but needs no backtracking.
    let linear = JavaPattern::whole("^(?:a|aa)+b$", Limits::NAMES).unwrap();
    assert_eq!(linear.is_match(&text), Ok(false));
}

#[test]
fn a_program_has_a_bounded_size() {
    let names: Vec<String> = (0..300).map(|n| format!("department-{n}.orders")).collect();
    assert!(Re2Pattern::for_topics(&names.join("|")).is_ok());

    let small = Limits {
        program_bytes: 64 << 10,
        ..Limits::NAMES
    };
    for large in ["((a{100}){100}){100}", "(?:(?:.?){1000}){5}x"] {
        assert_eq!(
            Re2Pattern::for_topics(large).err(),
            Some(PatternError::TooLarge)
        );
        assert_eq!(
            Re2Pattern::for_text(large).err(),
            Some(PatternError::TooLarge)
        );
        assert_eq!(
            JavaPattern::whole(large, small).err(),
            Some(PatternError::TooLarge)
        );
    }

    let look_aheads = "(?=a+)".repeat(100);
    assert_eq!(
        JavaPattern::whole(&look_aheads, small).err(),
        Some(PatternError::TooLarge)
    );
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    for (open, close) in [("(", ")"), ("[", "]")] {
        let nested = format!("{}a{}", open.repeat(10_000), close.repeat(10_000));
        assert!(JavaPattern::whole(&nested, Limits::NAMES).is_err());
        assert!(Re2Pattern::for_text(&nested).is_err());
    }
}

proptest! {
    #[test]
    fn arbitrary_expressions_never_panic(
        expression in r"[ab1é\\\\QEpwxuk\[\]^$&(){}<>=!?*+|.,:i-]{0,12}",
    ) {
        let _ = JavaPattern::anywhere(&expression, Limits::NAMES)
            .map(|pattern| pattern.find_all("abé1", 9));
        let _ = Re2Pattern::for_topics(&expression).map(|pattern| pattern.matches("ab1"));
    }
}

#[test]
fn case_folding_has_bounded_work() {
    let pattern = format!("(?i)[{}]", " -\u{10ffff}".repeat(5_000));
    assert_eq!(
        Re2Pattern::for_text(&pattern).err(),
        Some(PatternError::TooLarge)
    );
}
