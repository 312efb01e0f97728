# A typical installation, which sets only the image.
image:
  repository: localhost/raftq
  tag: e2e
