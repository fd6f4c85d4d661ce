"""One module for each benchmark of benches/run."""
