"""Code that starts brokers, tools and clients, for the checks and the benchmarks."""
