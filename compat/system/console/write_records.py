"""Writes records with librdkafka: write_records.py BOOTSTRAP TOPIC [TRANSACTIONAL_ID]

The input is a Python list with the arguments of each `produce`. With a transactional id, the
transaction remains open.
"""

import ast
import sys

from confluent_kafka import Producer

bootstrap, topic, *transactional_id = sys.argv[1:]
settings = (
    {"transactional.id": transactional_id[0], "transaction.timeout.ms": 900_000}
    if transactional_id
    else {}
)
producer = Producer(
    {
        "bootstrap.servers": bootstrap,
        "message.max.bytes": 30_000_000,
        "enable.idempotence": True,
        **settings,
    }
)
if transactional_id:
    producer.init_transactions()
    producer.begin_transaction()
for record in ast.literal_eval(sys.stdin.read()):
    producer.produce(topic, **record)
sys.exit(producer.flush(60))
