"""Parts of the benchmarks, and the code that they share."""
