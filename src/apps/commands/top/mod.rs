//! `ottla top`: live view of the brokers, topics and groups.

mod screen;
mod view;

use std::collections::VecDeque;
use std::io::{IsTerminal as _, stdin, stdout};
use std::time::Duration;

use clap::Args;
use ottla_client::{Client, ClientError};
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

Write rates are measured between two updates, the trend of the lag over 15 seconds. If the output is not a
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
            if self.output.is_table() && stdin().is_terminal() && stdout().is_terminal() {
                self.show(&client).await
            } else {
                self.print(&client).await
            }
        })
    }

    /// Prints one view. The rates need two measurements.
    async fn print(&self, client: &Client) -> Result<(), CommandError> {
        let mut history = History::default();
        history.add(Measurement::read(client).await?);
        sleep(self.interval).await;
        history.add(Measurement::read(client).await?);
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
        let mut screen = Screen::open()?;
        let mut history = History::default();
        let mut order = Order::default();
        let mut problem = None;
        let mut ticks = interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let mut measurement = std::pin::pin!(async {
                ticks.tick().await;
                Measurement::read(client).await
            });
            let mut is_measured = false;
            while !is_measured {
                tokio::select! {
                    result = &mut measurement => {
                        problem = result.map(|measurement| history.add(measurement)).err();
                        is_measured = true;
                    }
                    event = screen.event() => match event {
                        Event::Quit => return Ok(()),
                        Event::Resized => {}
                        Event::SortTopics(step) => order.move_topics(step),
                        Event::SortGroups(step) => order.move_groups(step),
                    }
                }
                draw(&mut screen, &history, order, problem.as_ref())?;
            }
        }
    }
}

fn draw(
    screen: &mut Screen,
    history: &History,
    order: Order,
    problem: Option<&ClientError>,
) -> Result<(), CommandError> {
    let (width, height) = screen::size();
    let mut lines = history.view(order).lines(order, width, height);
    if let (Some(problem), Some(status)) = (problem, lines.first_mut()) {
        *status = screen::fit(&format!("No update: {problem}"), width);
    }
    Ok(screen.draw(&lines)?)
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
        let mut latest = self.measurements.iter().rev();
        match (latest.next(), self.measurements.front()) {
            (Some(last), Some(first)) => {
                View::new(last, latest.next().unwrap_or(last), first, order)
            }
            _ => View::default(),
        }
    }
}
