"""The files of the service account that the kubelet mounts in a pod."""

from pathlib import Path

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def read_namespace() -> str:
    """Return the pod's namespace, or an empty string if no service account is mounted."""
    try:
        return (SERVICE_ACCOUNT / "namespace").read_text(errors="replace").strip()
    except OSError:
        return ""
