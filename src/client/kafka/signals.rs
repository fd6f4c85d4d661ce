//! Signals that end a command or a tool.

use std::future::pending;
use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Exit codes after SIGINT and SIGTERM: 128 plus the signal number, as shells report them.
const INTERRUPTED: u8 = 130;
const TERMINATED: u8 = 143;
/// Signals within this interval count as one, because `timeout(1)` signals both the process and its
/// process group.
const DUPLICATES_WITHIN: Duration = Duration::from_millis(100);

/// Listener for SIGINT and SIGTERM. Creating it disables their default action of terminating the
/// process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// Time of the last signal that was not a duplicate.
    last_signal_at: Option<Instant>,
}

impl Signals {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            last_signal_at: None,
        })
    }

    /// Waits for a signal, and returns the exit code for it.
    pub async fn next(&mut self) -> u8 {
        loop {
            let code = tokio::select! {
                _ = self.interrupt.recv() => INTERRUPTED,
                _ = self.terminate.recv() => TERMINATED,
            };

            let is_duplicate = self
                .last_signal_at
                .is_some_and(|at| at.elapsed() < DUPLICATES_WITHIN);
            if !is_duplicate {
                self.last_signal_at = Some(Instant::now());
                return code;
            }
        }
    }
}

/// Graceful shutdown on SIGINT or SIGTERM. The first signal notifies the caller. On the second
/// signal, a background task exits the process, which also works while the caller is blocked on a
/// full pipe.
pub struct StopSignal {
    /// `None` until the first signal arrives.
    exit_code: watch::Receiver<Option<u8>>,
}

impl StopSignal {
    /// Starts listening for signals. If `limit` is set, the process exits at most that long after
    /// the first signal.
    pub fn listen(limit: Option<Duration>) -> io::Result<Self> {
        let mut signals = Signals::new()?;
        let (sender, exit_code) = watch::channel(None);

        tokio::spawn(async move {
            let code = signals.next().await;
            sender.send_replace(Some(code));

            tokio::select! {
                _ = signals.next() => {}
                () = sleep(limit.unwrap_or_default()), if limit.is_some() => {}
            }
            std::process::exit(code.into());
        });

        Ok(Self { exit_code })
    }

    /// Returns the exit code for the signal if it has arrived.
    pub fn received(&self) -> Option<u8> {
        *self.exit_code.borrow()
    }

    /// Waits for the signal, and returns the exit code for it.
    pub async fn wait(&self) -> u8 {
        let _ = self.exit_code.clone().wait_for(Option::is_some).await;
        match self.received() {
            Some(code) => code,
            // The background task has ended without a signal, so no signal can arrive any more.
            None => pending().await,
        }
    }
}
