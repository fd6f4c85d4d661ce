"""The console tools, the broker's files, and switches between both brokers."""
