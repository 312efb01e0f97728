"""Speeds up failover for programs that use a Kubernetes Lease. The agents release the Lease when its holder exits."""
