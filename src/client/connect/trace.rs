//! Splits a Java stack trace into its chain of causes.

use serde::Serialize;

/// Maximum number of exceptions of a stack trace. The outermost ones are dropped.
const CAUSES_MAX: usize = 32;

/// One exception of a stack trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(
    feature = "json-schema",
    derive(schemars::JsonSchema),
    schemars(rename = "TraceCause")
)]
pub struct Cause {
    /// Class of the exception, or `None` if the text does not start with a class name.
    pub exception: Option<String>,
    /// Message of the exception. It can have several lines.
    pub message: Option<String>,
    /// Stack frames and suppressed exceptions, one per line.
    pub frames: String,
}

/// Returns the exceptions of a stack trace with the root cause first. Java prints it last.
pub(crate) fn causes(trace: &str) -> Vec<Cause> {
    trace
        .rsplit("\nCaused by: ")
        .map(str::trim)
        .filter(|text| !text.is_empty())
        .take(CAUSES_MAX)
        .map(Cause::parse)
        .collect()
}

impl Cause {
    /// Returns the name of the class without its package, and the first line of the message.
    pub fn heading(&self) -> String {
        let class = self
            .exception
            .as_deref()
            .and_then(|class| class.rsplit('.').next());
        let line = self
            .message
            .as_deref()
            .and_then(|message| message.lines().next());

        let parts: Vec<&str> = [class, line].into_iter().flatten().collect();
        parts.join(": ")
    }

    /// Parses one exception: `CLASS: MESSAGE`, followed by its frames.
    fn parse(text: &str) -> Self {
        // If all frames equal those of the enclosing exception, Java prints only "... 10 more".
        let frames_start = text.find("\n\tat ").or_else(|| text.find("\n\t... "));
        let (heading, frames) = text.split_at(frames_start.unwrap_or(text.len()));

        let (class, message) = heading.split_once(':').unwrap_or((heading, ""));
        let class = class.trim_end();
        let (exception, message) = if is_class_name(class) {
            (Some(class.to_owned()), message.trim())
        } else {
            (None, heading.trim())
        };

        Self {
            exception,
            message: (!message.is_empty()).then(|| message.to_owned()),
            frames: frames.trim().replace("\n\t", "\n"),
        }
    }

    /// Removes the message, and the messages of suppressed exceptions, because they can quote
    /// secrets or records. Only the class and the leading frames remain.
    pub fn remove_messages(&mut self) {
        self.message = None;

        // The first line that is not a frame can begin a suppressed exception.
        let frames: Vec<&str> = self
            .frames
            .lines()
            .take_while(|line| line.starts_with("at "))
            .collect();
        self.frames = frames.join("\n");
    }
}

/// Returns whether the text looks like the name of a Java class with its package.
fn is_class_name(text: &str) -> bool {
    let is_legal = |c: char| c.is_alphanumeric() || "._$".contains(c);
    text.contains('.') && text.chars().all(is_legal)
}
