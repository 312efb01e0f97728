"""Code that the benchmarks of several subjects use. It contains no benchmark."""
