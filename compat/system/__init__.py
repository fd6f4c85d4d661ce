"""System tests: operations, failures and the web console."""
