"""The commands `python -m benchmarks` and `python -m benchmarks cluster`, which run the benchmarks of all subjects."""
