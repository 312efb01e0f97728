# Lets Helm 4 run the command `raftq` from your PATH as a post-renderer. See docs/own-statefulset.md.
apiVersion: v1
type: postrenderer/v1
name: raftq
version: 1.0.0
runtime: subprocess
runtimeConfig:
  platformCommand:
    - command: raftq
