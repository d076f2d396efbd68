# Stock etcd with the names, URLs, user and volume layout that Bitnami's chart gives the release `old`.
apiVersion: v2
name: etcd
version: 1.0.0
