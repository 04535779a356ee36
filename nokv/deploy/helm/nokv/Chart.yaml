apiVersion: v2
name: nokv
description: A distributed, transactional key-value database
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.25.0-0"
