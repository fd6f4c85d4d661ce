//! `ottla top`: live view of the brokers, topics and groups.
//!
//! The command measures the cluster at a fixed interval. `view` computes the rates between the
//! measurements and formats them, and `screen` draws the lines and reads the keyboard.

mod screen;
mod view;

use std::collections::VecDeque;
use std::io::{IsTerminal as _, stdin, stdout};
use std::time::Duration;

use clap::Args;
use ottla_client::{Client, ClientError};
use ottla_client_operations::groups::FirstRecords;
use ottla_client_operations::measurement::Measurement;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::connection::block_on;
use super::output::Output;
use super::times::parse_seconds;
use super::{CommandError, Connection};
use screen::{Event, Screen};
use view::{Order, View};

/// Period over which the trend of the lag is measured. Most consumers commit offsets every 5 s, so
/// the lag fluctuates over shorter periods.
const TREND_PERIOD: Duration = Duration::from_secs(15);

#[derive(Args)]
#[command(after_help = "\
Keys:
  left, right   sort the topics by another column
  up, down      sort the groups by another column
  q             quit

Write rates are measured between two updates, the trend of the lag over 15 seconds. If the output \
                        is not a
terminal, or with -o json, the command prints one update and exits.")]
pub struct Top {
    /// Time between two updates.
    #[arg(short, long, default_value = "2s", value_name = "DURATION", value_parser = parse_seconds)]
    interval: Duration,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    output: Output,
}

impl Top {
    pub fn run(self) -> Result<(), CommandError> {
        block_on(async {
            let client = self.connection.connect().await?;

            let is_interactive =
                self.output.is_table() && stdin().is_terminal() && stdout().is_terminal();
            if is_interactive {
                self.show(&client).await
            } else {
                self.print(&client).await
            }
        })
    }

    /// Prints one view. The rates need two measurements.
    async fn print(&self, client: &Client) -> Result<(), CommandError> {
        let mut history = History::default();
        let cache = FirstRecords::default();
        history.add(Measurement::read(client, &cache).await?);
        sleep(self.interval).await;
        history.add(Measurement::read(client, &cache).await?);

        let view = history.view(Order::default());
        self.output.print(&view, || {
            let tables = view.tables().map(|lines| lines.join("\n"));
            println!("{}", tables.join("\n\n"));
            if let Some(warning) = view.warning() {
                eprintln!("{warning}");
            }
        })
    }

    /// Updates the view until the user quits.
    async fn show(&self, client: &Client) -> Result<(), CommandError> {
        let mut dashboard = Dashboard::open()?;
        let cache = FirstRecords::default();
        let mut ticks = interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            let mut measurement = std::pin::pin!(async {
                ticks.tick().await;
                Measurement::read(client, &cache).await
            });

            // Handle keys while the measurement is pending, without starting it again.
            let result = loop {
                let event = tokio::select! {
                    result = &mut measurement => break result,
                    event = dashboard.screen.event() => event,
                };
                match event {
                    Event::Quit => return Ok(()),
                    Event::Resized => {}
                    Event::SortTopics(step) => dashboard.order.move_topics(step),
                    Event::SortGroups(step) => dashboard.order.move_groups(step),
                }
                dashboard.draw()?;
            };

            dashboard.update(result);
            dashboard.draw()?;
        }
    }
}

/// The screen of the interactive mode, and the data that it shows.
struct Dashboard {
    screen: Screen,
    history: History,
    order: Order,
    /// The error of the last measurement, if it has failed.
    error: Option<ClientError>,
}

impl Dashboard {
    fn open() -> Result<Self, CommandError> {
        Ok(Self {
            screen: Screen::open()?,
            history: History::default(),
            order: Order::default(),
            error: None,
        })
    }

    /// Records the result of a measurement. After an error, the previous figures stay.
    fn update(&mut self, result: Result<Measurement, ClientError>) {
        match result {
            Ok(measurement) => {
                self.history.add(measurement);
                self.error = None;
            }
            Err(error) => self.error = Some(error),
        }
    }

    /// Draws the latest view. If the last measurement has failed, its error replaces the title.
    fn draw(&mut self) -> Result<(), CommandError> {
        let (width, height) = screen::size();
        let mut lines = self
            .history
            .view(self.order)
            .lines(self.order, width, height);
        if let (Some(error), Some(title)) = (&self.error, lines.first_mut()) {
            *title = screen::fit(&format!("No update: {error}"), width);
        }

        Ok(self.screen.draw(&lines)?)
    }
}

/// The measurements of the last [`TREND_PERIOD`].
#[derive(Default)]
struct History {
    measurements: VecDeque<Measurement>,
}

impl History {
    fn add(&mut self, measurement: Measurement) {
        let is_old = |first: &Measurement| measurement.time - first.time > TREND_PERIOD;
        // Always keep the previous measurement, however old it is, because the rates are computed
        // from it.
        while self.measurements.len() > 1 && self.measurements.front().is_some_and(is_old) {
            self.measurements.pop_front();
        }

        self.measurements.push_back(measurement);
    }

    fn view(&self, order: Order) -> View {
        let Some(last) = self.measurements.back() else {
            return View::default();
        };
        // After the first measurement, all three are the same, and the view has no rates yet.
        let previous = self.measurements.iter().nth_back(1).unwrap_or(last);
        let first = self.measurements.front().unwrap_or(last);

        View::new(last, previous, first, order)
    }
}
