"""The controllers that every agent runs on Kubernetes. `operator.py` lists them. Start reading at `pods/`."""
