//! Reasons for a tool to exit early, with their output and exit codes.

use std::process::ExitCode;

use ottla_client::{ApiError, ClientError};
use ottla_config::StartError;

/// Version of Apache Kafka that the tools correspond to, for `--version`.
const KAFKA_VERSION: &str = "4.4.0";

/// Returns from a function with [`Stop::Failed`]. The arguments are those of `format!`.
macro_rules! bail {
    ($($message:tt)*) => {
        return Err($crate::Stop::Failed(format!($($message)*)))
    };
}
pub(crate) use bail;

/// The error type of all tools. It also represents `--help` and `--version`.
#[derive(Debug)]
pub enum Stop {
    /// Invalid arguments, or `--help`: the message and the usage are printed to standard error.
    Usage { message: String, usage: String },
    /// The usage is printed to standard output, and the tool succeeds.
    Help(String),
    /// `--version` was given: the version is printed.
    Version,
    /// The message is printed to standard error.
    Failed(String),
    /// Exit with this code. The tool has already printed the reason.
    Code(u8),
}

impl Stop {
    pub fn failed(message: impl ToString) -> Self {
        Self::Failed(message.to_string())
    }

    /// Prints the message of a `Failed` to standard output after `prefix`, as some of Kafka's tools
    /// do. The result exits with code 1 and prints nothing more. Other variants are returned
    /// unchanged.
    pub fn on_stdout(self, prefix: &str) -> Self {
        match self {
            Self::Failed(message) => {
                println!("{prefix}{message}");
                Self::Code(1)
            }
            other => other,
        }
    }

    /// Leaves out the usage text, as some tools do for invalid values.
    pub fn without_usage(self) -> Self {
        match self {
            Self::Usage { message, .. } => Self::Failed(message),
            other => other,
        }
    }

    /// Prints the reason and returns the exit code. With most of Apache Kafka's tools, `--help` is
    /// a failure.
    pub fn report(self) -> ExitCode {
        match self {
            // For `--help`, the message is the description of the tool, which the usage begins
            // with.
            Self::Usage { message, usage } if usage.starts_with(&message) => eprintln!("{usage}"),
            Self::Usage { message, usage } => eprintln!("{message}\n{usage}"),
            Self::Failed(message) => eprintln!("{message}"),
            Self::Version => {
                println!("{KAFKA_VERSION}");
                return ExitCode::SUCCESS;
            }
            Self::Help(usage) => {
                println!("{usage}");
                return ExitCode::SUCCESS;
            }
            Self::Code(code) => return ExitCode::from(code),
        }
        ExitCode::FAILURE
    }
}

impl From<ClientError> for Stop {
    fn from(error: ClientError) -> Self {
        Self::failed(error)
    }
}

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::failed(error)
    }
}

impl From<StartError> for Stop {
    fn from(error: StartError) -> Self {
        Self::failed(error)
    }
}
