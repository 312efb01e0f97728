"""The `raftq` command line tool.

`main.py` is the entry point, and `app.py` registers the commands. `early_parser.py` reads the command line before
typer does, and `help_page.py` lays out `--help`. Each other module at this level implements one command or group of
commands. Larger commands and shared code are in folders:

- `adopt/`: `raftq adopt`, which turns the program of an existing Deployment into a singleton.
- `demo/`: `raftq demo`, and the local cluster of agents that it shares with the tests and benchmarks.
- `doctor/`: `raftq doctor` and its checks. `doctor/release/` finds out why the pods of a Helm release are not ready.
- `proxy/`: `raftq proxy`, which starts the server in `raftq_k8s.proxy`.
- `remote/`: reaches the agents from outside Kubernetes, through forwarded ports or the API server's proxy.
  `doctor/` builds on this folder, which must not import `doctor/`.
- `common/`: options, output and other helpers that several commands share.

The client for the Kubernetes API, including the kubeconfig and its credentials, is in `raftq_k8s.cli.kubeconfig`.
"""
