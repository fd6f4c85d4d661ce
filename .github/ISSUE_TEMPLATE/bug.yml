name: Bug report
description: Ottla fails, or differs from Apache Kafka. Report a vulnerability privately instead, as SECURITY.md describes.
labels: [bug]
body:
  - type: textarea
    id: problem
    attributes:
      label: Problem
      description: The steps that show it, and what Apache Kafka does instead, if you know.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `ottla version`, and the commit if you have built it yourself.
    validations:
      required: true
  - type: textarea
    id: clients
    attributes:
      label: Clients
      description: The client library, its version, and its settings without passwords.
  - type: textarea
    id: bundle
    attributes:
      label: Bundle
      description: >-
        Run `ottla debug bundle --node server.properties --brokers HOST:PORT` on an affected node, with a broker that runs.
        For TLS or SASL, add `--config client.properties`. Attach `ottla-bundle.tar.gz`. It has no records and no secrets,
        but it names your hosts, topics and users, so read it first.
