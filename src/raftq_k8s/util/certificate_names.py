"""The names under which clients reach the HTTP API, and for which its certificate must therefore be valid."""

from typing import Final

CLUSTER_DOMAIN: Final = "cluster.local"


def http_api_names(name: str, namespace: str, domain: str = CLUSTER_DOMAIN) -> list[str]:
    """Return the DNS names under which clients reach the HTTP API of the Helm release whose Service is `name`."""
    services = (name, f"{name}-leader", f"{name}-leader-direct", f"{name}-followers")
    of_services = [each for service in services for each in qualified_names(service, namespace, domain)]
    of_pods = [f"*.{name}-headless.{namespace}.{zone}" for zone in ("svc", f"svc.{domain}")]
    return [*of_services, *of_pods, "localhost"]


def qualified_names(name: str, namespace: str, domain: str) -> list[str]:
    """Return the names that a pod's DNS search path resolves to the Service `name`, shortest first."""
    return [name, f"{name}.{namespace}", f"{name}.{namespace}.svc", f"{name}.{namespace}.svc.{domain}"]
