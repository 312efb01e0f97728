"""Connects to the Kubernetes API through a kubeconfig, as kubectl does. The agent never imports this package."""
