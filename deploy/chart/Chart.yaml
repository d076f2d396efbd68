apiVersion: v2
name: kvorum
description: An etcd cluster that replaces lost members by itself, and never splits
type: application
version: 0.11.0
appVersion: 3.6.18-0.11.0
kubeVersion: ">=1.28.0-0"
keywords: [etcd]
