from tests.support.cli.fixtures import closed_address, no_system_certificates  # noqa: F401
