//! Starts a new broker for each line of input, and prints its address. `benches/test_brokers`
//! measures this program.

use std::error::Error;
use std::io;

use ottla_testing::Broker;

fn main() -> Result<(), Box<dyn Error>> {
    let mut brokers = Vec::new();
    println!("ready");
    for line in io::stdin().lines() {
        line?;
        let broker = Broker::start()?;
        println!("{}", broker.bootstrap_servers());
        brokers.push(broker);
    }
    Ok(())
}
