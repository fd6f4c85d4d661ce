//! Masks the names of topics that the user may not describe in the texts of a connector.

use std::sync::Arc;

use ottla_api::authorizer::{Operation, Resource};
use ottla_client_connect::{Cause, MASK, names_topics};
use ottla_metadata::image::Image;

use crate::router::Call;

pub struct HiddenTopics<'a> {
    call: &'a Call,
    image: Arc<Image>,
}

impl<'a> HiddenTopics<'a> {
    pub fn of(call: &'a Call) -> Self {
        let image = call.ctx.image();
        Self { call, image }
    }

    pub fn is_visible(&self, topic: &str) -> bool {
        self.call.allows(Operation::Describe, Resource::Topic, topic)
    }

    /// Masks each word that is the name of an existing hidden topic. Saving a value with the mask is refused, as for a secret.
    pub fn mask(&self, text: &str) -> String {
        mask_names(text, |name| {
            self.image.topics.by_name(name).is_some() && !self.is_visible(name)
        })
    }

    /// In a setting that lists topics, also masks those that do not exist.
    pub fn mask_setting(&self, key: &str, value: &str) -> String {
        if !names_topics(key) {
            return self.mask(value);
        }
        let is_shown = |name: &str| name.is_empty() || self.is_visible(name);
        let names = value.split(',');
        let masked: Vec<&str> = names
            .map(|name| if is_shown(name.trim()) { name } else { MASK })
            .collect();
        masked.join(",")
    }

    pub fn mask_cause(&self, cause: &Cause) -> Cause {
        Cause {
            exception: cause.exception.clone(),
            message: cause.message.as_deref().map(|message| self.mask(message)),
            frames: self.mask(&cause.frames),
        }
    }
}

/// A name can be followed by a full stop, or by a partition as in `orders-3`.
fn mask_names(text: &str, is_hidden: impl Fn(&str) -> bool) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c);
    let mut masked = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let without_stop = word.trim_end_matches('.');
        let without_partition = without_stop.trim_end_matches(|c: char| c.is_ascii_digit());
        let names = [
            Some(word),
            Some(without_stop),
            without_partition.strip_suffix('-'),
        ];
        match names.into_iter().flatten().find(|name| is_hidden(name)) {
            Some(name) => masked.extend([MASK, &piece[name.len()..]]),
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
        let masked = mask_names("[pay, pay-12]é'pay' payroll re.pay pay.", |name| name == "pay");
        assert_eq!(masked.replace(MASK, "*"), "[*, *-12]é'*' payroll re.pay *.");
    }
}
