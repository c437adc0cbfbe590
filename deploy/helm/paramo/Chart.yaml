apiVersion: v2
name: paramo
description: A sharded, replicated parameter server
version: 0.12.0
appVersion: 0.12.0
kubeVersion: ">=1.29.0-0"
