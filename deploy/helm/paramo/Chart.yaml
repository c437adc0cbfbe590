apiVersion: v2
name: paramo
description: A sharded, replicated parameter server
version: 0.11.0
appVersion: 0.11.0
kubeVersion: ">=1.29.0-0"
