# Lets Helm 4 run the command `raftq` from your PATH as a post-renderer. See docs/own-statefulset.md.
# Keep the name: the command recognizes it, and then passes on the messages that Helm would discard.
apiVersion: v1
type: postrenderer/v1
name: raftq
version: 1.0.0
runtime: subprocess
runtimeConfig:
  platformCommand:
    - command: raftq
