from tests.support.kube.fixtures import api, overload, server_tls  # noqa: F401
