"""The programs that run in the pods of the benchmark `lead`."""
