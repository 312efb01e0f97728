apiVersion: v2
name: raftq
description: "Leader election and leader routing: three pods elect a leader by Raft, its label moves, traffic follows."
type: application
version: 0.3.0
appVersion: 0.3.0
# persistentVolumeClaimRetentionPolicy is on by default from 1.27 on.
kubeVersion: ">=1.27.0-0"
keywords: [raft, leader-election, consensus, statefulset]
annotations: # deploy/release/chart.py adds those of a release
  artifacthub.io/category: networking
  artifacthub.io/license: MIT
