"""Speeds up the failover of programs that use a Kubernetes Lease, by releasing the Lease when its holder has exited."""
