//! Masks topic names in free text, such as the reason of a rebalance or the stack trace of a
//! connector, for users without the permission to see these topics.

/// Replaces each word that `is_hidden` accepts. A name can be followed by a full stop, or by a
/// partition as in `orders-3`.
pub fn mask_names(text: &str, mask: &str, is_hidden: impl Fn(&str) -> bool) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c);
    let mut masked = String::with_capacity(text.len());

    // A piece is a run of the characters that topic names allow, and the separator after it.
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let without_stop = word.trim_end_matches('.');
        let without_partition = without_stop.trim_end_matches(|c: char| c.is_ascii_digit());
        // Dots, hyphens and digits may also be part of the name, so the longest reading comes
        // first: `orders-3.`, then `orders-3`, then `orders`.
        let candidates = [
            Some(word),
            Some(without_stop),
            without_partition.strip_suffix('-'),
        ];

        match candidates
            .into_iter()
            .flatten()
            .find(|name| is_hidden(name))
        {
            Some(name) => masked.extend([mask, &piece[name.len()..]]),
            None => masked.push_str(piece),
        }
    }

    masked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_are_masked() {
        let masked = mask_names("[pay, pay-12]é'pay' payroll re.pay pay.", "*", |name| {
            name == "pay"
        });
        assert_eq!(masked, "[*, *-12]é'*' payroll re.pay *.");
    }
}
