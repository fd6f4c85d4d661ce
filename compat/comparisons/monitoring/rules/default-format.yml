whitelistObjectNames: ["kafka.*:*"]
