apiVersion: v2
name: raftq
description: "The pods elect a leader with Raft and replicate its state, and Services route to the leader's pod."
type: application
version: 0.16.0
appVersion: 0.16.0
# persistentVolumeClaimRetentionPolicy is on by default from 1.27 on.
kubeVersion: ">=1.27.0-0"
keywords: [raft, leader-election, consensus, statefulset]
annotations: # tools/release/chart.py adds more annotations when it packages the chart
  artifacthub.io/category: networking
  artifacthub.io/license: MIT
