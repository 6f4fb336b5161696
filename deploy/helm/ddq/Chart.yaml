apiVersion: v2
name: ddq
description: "A distributed delay queue: servers, schedulers and, if you like, their store."
type: application
# Both are the version of ddq; tests/e2e/test_helm.py compares them.
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.28.0-0"
