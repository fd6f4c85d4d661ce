//! Starts an image with Testcontainers, and writes and reads a record. Arguments: image, value.
//!
//! The client is the program in `OTTLA_BIN`, because a client library would have to be compiled.

use std::env;
use std::error::Error;
use std::process::{Command, Stdio};
use std::time::Instant;

use testcontainers_modules::kafka::apache::{KAFKA_PORT, Kafka};
use testcontainers_modules::testcontainers::ImageExt;
use testcontainers_modules::testcontainers::runners::SyncRunner;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [image, value] = arguments.as_slice() else {
        return Err("usage: first-record NAME:TAG VALUE".into());
    };
    let (name, tag) = image.split_once(':').ok_or("the image has no tag")?;
    let start = Instant::now();
    let container = Kafka::default().with_name(name).with_tag(tag).start()?;
    println!("started {}", start.elapsed().as_millis());
    let server = format!("127.0.0.1:{}", container.get_host_port_ipv4(KAFKA_PORT)?);
    client(&["-b", &server, "produce", "--create", "first", value])?;
    let read = client(&["-b", &server, "consume", "first", "--exit"])?;
    print!("read {} {read}", start.elapsed().as_millis());
    Ok(container.rm()?)
}

fn client(arguments: &[&str]) -> Result<String, Box<dyn Error>> {
    let mut command = Command::new(env::var("OTTLA_BIN")?);
    let output = command.args(arguments).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("{command:?} failed: {}", output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
