# Lists all attributes.
includeObjectNames: ["kafka.*:*"]
rules:
  - {pattern: '^([\w.]+)<(.+)><>([^:]+):', name: attribute, value: 1, labels: {attribute: $3, domain: $1, properties: $2}}
