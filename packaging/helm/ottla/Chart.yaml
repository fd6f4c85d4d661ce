apiVersion: v2
name: ottla
description: A Kafka-compatible broker in one native binary
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.28.0-0"
keywords: [kafka, streaming]
