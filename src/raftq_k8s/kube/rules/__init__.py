"""The rules by which Kubernetes interprets manifests. They do no I/O."""
