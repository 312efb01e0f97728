"""A small Kubernetes library that knows nothing of Raft. The agent's controllers and the CLI both use it.

- `objects.py` has the models of Kubernetes objects, `resources.py` their kinds, and `errors.py` the errors.
- `verbs.py` has the requests. `client.py` sends them from a pod, and `cli/kubeconfig/` with a kubeconfig.
- `namespace_watch.py` watches a namespace with kopf, and `object_watch.py` watches one object with plain requests.
- `runtime.py` runs controllers. The controllers themselves are in the package `controllers`.
"""
