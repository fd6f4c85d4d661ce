//! The shop of the demo: its topics, applications, permissions and records.
//!
//! ```text
//! checkout -> orders -> payment-service -> payments -> shipping -> shipments -> notifications
//!                                       -> orders.DLT
//! catalog -> products -> search-indexer
//! storefront (acks=1) -> page-views -> analytics (late)
//! helpdesk -> refunds -> accounting (stuck)
//! review-service (refused) -> reviews
//! ```
//!
//! Applications and topics alternate along the arrows. A *source* only writes, and a *processor*
//! reads a topic. `orders.DLT` is the dead letter topic for orders that cannot be processed.
//!
//! The four notes in parentheses are deliberate problems, for the user to find in the web console:
//!
//! - `storefront` can lose records, because it waits only for the leader.
//! - `analytics` processes 4 records per second, but about 10 arrive.
//! - `accounting` retries a malformed refund forever.
//! - `review-service` has the wrong ACL.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::acls::{
    Acl, AclEntry, Operation, PatternType, Permission, ResourcePattern, ResourceType,
};
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::quotas::QuotaEntityKind;
use ottla_client::{Client, NewTopic};
use ottla_config::allowed_delay;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::application::{Application, Event, Processor, Role, Source};

const ALLOWED_DELAY_MS: i64 = 15_000;

/// Name, number of partitions and cleanup policy of each topic.
const TOPICS: &[(&str, i32, Option<&str>)] = &[
    ("orders", 6, None),
    ("orders.DLT", 1, None),
    ("page-views", 4, None),
    ("payments", 3, None),
    ("products", 2, Some("compact")),
    ("refunds", 1, None),
    ("reviews", 1, None),
    ("shipments", 2, None),
];

/// The application that has the permission to read its topic instead of the permission to write it.
pub const REFUSED: &str = "review-service";
const FIRST_ORDER: u32 = 100_000;
/// Sequence number of the refund that is not valid JSON. It is about ten minutes old when the demo
/// starts.
const MALFORMED_REFUND: u32 = 115;

pub const APPLICATIONS: &[Application] = &[
    Application {
        name: "checkout",
        instances: 1,
        settings: &[],
        role: source("orders", 6.0, order),
    },
    Application {
        name: "payment-service",
        instances: 2,
        settings: &[("group.protocol", "consumer")],
        role: Role::Processor(Processor {
            output: Some("payments"),
            dead_letters: Some("orders.DLT"),
            process: pay,
            ..reader("orders")
        }),
    },
    Application {
        name: "shipping",
        instances: 1,
        settings: &[("transactional.id", "shipping")],
        role: Role::Processor(Processor {
            output: Some("shipments"),
            process: ship,
            ..reader("payments")
        }),
    },
    Application {
        name: "notifications",
        instances: 1,
        settings: &[("group.protocol", "consumer")],
        role: Role::Processor(reader("shipments")),
    },
    Application {
        name: "catalog",
        instances: 1,
        settings: &[("compression.type", "snappy")],
        role: source("products", 1.0, product),
    },
    Application {
        name: "search-indexer",
        instances: 1,
        settings: &[],
        role: Role::Processor(reader("products")),
    },
    Application {
        name: "storefront",
        instances: 1,
        settings: &[("acks", "1"), ("linger.ms", "0"), ("batch.size", "2048")],
        role: source("page-views", 10.0, page_view),
    },
    Application {
        name: "analytics",
        instances: 1,
        // The group starts 70 seconds in the past, so it has lag at once. Fetches are small: with
        // large ones, a partition would wait so long for its turn that the group would appear stuck
        // instead of slow.
        settings: &[
            ("auto.offset.reset", "by_duration:PT70S"),
            ("max.partition.fetch.bytes", "1024"),
            ("fetch.min.bytes", "1"),
        ],
        role: Role::Processor(Processor {
            delay: Duration::from_millis(250),
            ..reader("page-views")
        }),
    },
    Application {
        name: "helpdesk",
        instances: 1,
        // Batches are small, because each retry of `accounting` fetches a whole batch.
        settings: &[("batch.size", "512")],
        role: source("refunds", 0.5, refund),
    },
    Application {
        name: "accounting",
        instances: 1,
        // Fetches are small, because each retry of the malformed refund fetches the records again.
        settings: &[
            ("max.partition.fetch.bytes", "1024"),
            ("fetch.min.bytes", "1"),
        ],
        role: Role::Processor(Processor {
            process: book,
            ..reader("refunds")
        }),
    },
    Application {
        name: REFUSED,
        instances: 1,
        // An idempotent producer would already be refused when it requests its producer id.
        settings: &[("enable.idempotence", "false")],
        role: source("reviews", 0.5, review),
    },
];

const fn source(topic: &'static str, per_second: f64, create: fn(u32) -> Event) -> Role {
    Role::Source(Source {
        topic,
        per_second,
        create,
    })
}

/// Returns a processor that accepts every record and writes nothing.
const fn reader(input: &'static str) -> Processor {
    Processor {
        input,
        output: None,
        dead_letters: None,
        delay: Duration::ZERO,
        process: |_| Ok(None),
    }
}

/// Creates the ACLs, a quota and the topics.
pub async fn create(client: &Client) -> Result<()> {
    let acls: Vec<Acl> = APPLICATIONS.iter().flat_map(acls).collect();
    client.create_acls(&acls).await?;

    let storefront = [(QuotaEntityKind::User, Some("storefront".to_owned()))].into();
    let limit = ("producer_byte_rate".to_owned(), Some(1_048_576.0));
    client.alter_quotas(&storefront, &[limit], false).await?;

    // With the default, these problems would appear only after several minutes.
    for group in ["accounting", "analytics"] {
        let delay = (
            allowed_delay::key(group),
            Some(ALLOWED_DELAY_MS.to_string()),
        );
        let all_brokers = ConfigResource::new(ResourceKind::Broker, "");
        client.alter_configs(&all_brokers, &[delay], false).await?;
    }

    // The topics come last, so a broker that knows a topic also knows its ACLs.
    for &(name, partitions, policy) in TOPICS {
        let policy = policy.map(|policy| ("cleanup.policy".to_owned(), policy.to_owned()));
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            configs: policy.into_iter().collect(),
            ..NewTopic::default()
        };
        client.create_topic(&topic, false).await?;
    }

    Ok(())
}

/// Returns the ACLs that an application needs, except that [`REFUSED`] gets the wrong one.
fn acls(application: &Application) -> Vec<Acl> {
    use Operation::{Read, Write};
    use ResourceType::{Group, Topic, TransactionalId};

    let allow = |operation, resource_type, name: &str| Acl {
        resource: ResourcePattern {
            resource_type,
            name: name.to_owned(),
            pattern_type: PatternType::Literal,
        },
        entry: AclEntry {
            principal: format!("User:{}", application.name),
            host: "*".to_owned(),
            operation,
            permission: Permission::Allow,
        },
    };

    match &application.role {
        Role::Source(source) if application.name == REFUSED => {
            vec![allow(Read, Topic, source.topic)]
        }
        Role::Source(source) => vec![allow(Write, Topic, source.topic)],
        Role::Processor(processor) => {
            let mut acls = vec![
                allow(Read, Topic, processor.input),
                allow(Read, Group, application.name),
            ];

            let output_topics = processor.output.iter().chain(&processor.dead_letters);
            acls.extend(output_topics.map(|topic| allow(Write, Topic, topic)));

            let transactional_id = application
                .settings
                .iter()
                .find(|(key, _)| *key == "transactional.id");
            if let Some((_, id)) = transactional_id {
                acls.push(allow(Write, TransactionalId, id));
            }

            acls
        }
    }
}

#[derive(Clone, Copy)]
struct Product {
    /// Article number.
    sku: &'static str,
    name: &'static str,
    price_cents: u32,
}

impl Product {
    const fn new(sku: &'static str, name: &'static str, price_cents: u32) -> Self {
        Self {
            sku,
            name,
            price_cents,
        }
    }
}

const PRODUCTS: [Product; 10] = [
    Product::new("tea-sencha", "Sencha, 100 g", 890),
    Product::new("tea-assam", "Assam, 250 g", 1150),
    Product::new("tea-oolong", "Oolong, 100 g", 1490),
    Product::new("tea-rooibos", "Rooibos, 200 g", 690),
    Product::new("coffee-kenya", "Kenya AA, 250 g", 1290),
    Product::new("coffee-espresso", "Espresso blend, 1 kg", 2790),
    Product::new("pot-iron", "Cast iron teapot", 5900),
    Product::new("mug-otter", "Mug with an otter", 1400),
    Product::new("kettle-gooseneck", "Gooseneck kettle", 7900),
    Product::new("grinder-hand", "Hand grinder", 4450),
];

/// Name and country of each customer.
const CUSTOMERS: [(&str, &str); 8] = [
    ("Amara Okafor", "GB"),
    ("Jonas Weber", "DE"),
    ("Sofia Rossi", "IT"),
    ("Léa Martin", "FR"),
    ("Mateo García", "ES"),
    ("Ingrid Larsen", "NO"),
    ("Yuki Tanaka", "NL"),
    ("Piotr Nowak", "PL"),
];

#[derive(Serialize, Deserialize)]
struct Order {
    order_id: u32,
    total_cents: u32,
    customer: Customer,
    items: Vec<Item>,
}

#[derive(Serialize, Deserialize)]
struct Customer {
    id: usize,
    name: String,
    country: String,
}

#[derive(Serialize, Deserialize)]
struct Item {
    sku: String,
    quantity: u32,
    price_cents: u32,
}

#[derive(Serialize, Deserialize)]
struct Payment {
    order_id: u32,
    amount_cents: u32,
    method: String,
    status: String,
}

#[derive(Serialize, Deserialize)]
struct Refund {
    order_id: u32,
    amount_cents: u32,
    reason: String,
}

/// Returns a random element. Callers repeat an element to make it more likely.
fn pick<T: Copy>(choices: &[T]) -> T {
    choices[fastrand::usize(..choices.len())]
}

fn event(key: impl ToString, value: &impl Serialize) -> Event {
    Event {
        key: key.to_string(),
        value: serde_json::to_string(value).unwrap_or_default(),
    }
}

fn order(number: u32) -> Event {
    let item = |_| {
        let product = pick(&PRODUCTS);
        Item {
            sku: product.sku.to_owned(),
            quantity: pick(&[1, 1, 1, 2, 3]),
            price_cents: product.price_cents,
        }
    };
    let items: Vec<Item> = (0..fastrand::u8(1..=3)).map(item).collect();

    let total_cents = items
        .iter()
        .map(|item| item.quantity * item.price_cents)
        .sum();

    let id = fastrand::usize(1..500);
    let (name, country) = CUSTOMERS[id % CUSTOMERS.len()];
    let customer = Customer {
        id,
        name: name.to_owned(),
        country: country.to_owned(),
    };

    let order = Order {
        order_id: FIRST_ORDER.wrapping_add(number),
        total_cents,
        customer,
        items,
    };
    event(order.order_id, &order)
}

/// Turns an order into a payment. One call in 100 fails at random, regardless of the order. So an
/// order from the dead letter topic usually succeeds when the user writes it to `orders` again.
fn pay(value: &[u8]) -> Result<Option<Event>> {
    let order: Order = serde_json::from_slice(value).context("The order is malformed")?;
    ensure!(
        fastrand::u8(..100) > 0,
        "The payment provider did not respond within 5 s"
    );

    let method = pick(&["card", "card", "wallet", "bank_transfer"]);
    let is_declined = fastrand::u8(..20) == 0;
    let status = if is_declined { "declined" } else { "paid" };
    let payment = Payment {
        order_id: order.order_id,
        amount_cents: order.total_cents,
        method: method.to_owned(),
        status: status.to_owned(),
    };
    Ok(Some(event(payment.order_id, &payment)))
}

/// Turns a payment into a shipment, unless it was declined.
fn ship(value: &[u8]) -> Result<Option<Event>> {
    let Payment {
        order_id, status, ..
    } = serde_json::from_slice(value)?;
    if status != "paid" {
        return Ok(None);
    }

    let shipment = json!({
        "order_id": order_id,
        "service": pick(&["standard", "standard", "express", "pickup"]),
        // Deliberately above 2^53, so that a JavaScript number cannot represent it exactly.
        "tracking_number": fastrand::i64(1 << 60..),
    });
    Ok(Some(event(order_id, &shipment)))
}

fn product(_: u32) -> Event {
    let Product {
        sku,
        name,
        price_cents,
    } = pick(&PRODUCTS);
    let stock = fastrand::u32(..200);
    let product = json!({"name": name, "price_cents": price_cents, "stock": stock});
    event(sku, &product)
}

fn page_view(_: u32) -> Event {
    let product = format!("/products/{}", pick(&PRODUCTS).sku);
    let view = json!({
        "device": pick(&["phone", "phone", "desktop", "tablet"]),
        "load_ms": fastrand::u32(80..900),
        "path": pick(&["/", "/search", "/cart", &product, &product, &product]),
    });

    let session = format!("session-{}", fastrand::u32(1000..10_000));
    event(session, &view)
}

fn refund(number: u32) -> Event {
    let refund = Refund {
        order_id: FIRST_ORDER.wrapping_add(number),
        amount_cents: pick(&PRODUCTS).price_cents,
        reason: pick(&["damaged", "wrong_item", "late_delivery", "changed_mind"]).to_owned(),
    };

    let mut event = event(refund.order_id, &refund);
    if number == MALFORMED_REFUND {
        event.value = format!(
            "REFUND;{};12,50 EUR;imported from a spreadsheet",
            refund.order_id
        );
    }
    event
}

/// Accepts every refund that is valid JSON, and writes nothing.
fn book(value: &[u8]) -> Result<Option<Event>> {
    serde_json::from_slice::<Refund>(value)?;
    Ok(None)
}

fn review(_: u32) -> Event {
    let (stars, text) = pick(&[(5, "Excellent"), (4, "Good value"), (2, "Arrived late")]);
    let review = json!({"stars": stars, "text": text});
    event(pick(&PRODUCTS).sku, &review)
}
