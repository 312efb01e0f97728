# For Helm 4, run `helm plugin install .` in the folder of `render`, and pass `--post-renderer store-raftq`.
{apiVersion: v1, type: postrenderer/v1, name: store-raftq, version: 1.0.0, runtime: subprocess,
  runtimeConfig: {platformCommand: [{command: "${HELM_PLUGIN_DIR}/render"}]}}
