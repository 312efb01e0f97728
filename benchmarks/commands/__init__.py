"""The parts of `python -m benchmarks`, which list and run the benchmarks of all subjects."""
