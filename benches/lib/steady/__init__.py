"""The parts of the benchmark `steady`."""
