"""Releases the Kubernetes Leases of other programs as soon as the kubelet has recorded that their holder exited."""
