apiVersion: v2
name: kvorum
description: An etcd-compatible distributed key-value store
type: application
version: 0.5.0
appVersion: v3.7.1-kvorum0.5.0
