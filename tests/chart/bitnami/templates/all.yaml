{{- $domain := printf "old-etcd-headless.%s.svc.cluster.local" .Release.Namespace }}
apiVersion: v1
kind: Secret
metadata: {name: old-etcd}
stringData: {etcd-root-password: "secret{{ if .Values.usePasswordFiles }}\n{{ end }}"}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: old-etcd}
spec:
  podSelector: {matchLabels: {app: old}}
  ingress:
    - ports: [{port: 2379}, {port: 2380}]
      {{- if not .Values.allowExternal }}
      from: [{podSelector: {matchLabels: {old-etcd-client: "true"}}}]
      {{- end }}
---
apiVersion: v1
kind: Service
metadata: {name: old-etcd-headless}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: old}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: old-etcd}
spec:
  replicas: 3
  serviceName: old-etcd-headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: old}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
  template:
    metadata: {labels: {app: old}}
    spec:
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: tmp, emptyDir: {}}, {name: root, secret: {secretName: old-etcd}}]
      containers:
        - name: etcd
          image: stock
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}, {name: tmp, mountPath: /tmp}, {name: root, mountPath: /secrets}]
          env:
            - {name: PATH, value: "{{ .Values.bin }}:/usr/bin"}
            - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ETCD_QUOTA_BACKEND_BYTES, value: "4294967296"}
            - {name: ETCD_AUTO_COMPACTION_MODE, value: revision}
            - {name: ETCD_AUTO_COMPACTION_RETENTION, value: "1000"}
            {{- if .Values.usePasswordFiles }}
            - {name: ETCD_ROOT_PASSWORD_FILE, value: /secrets/etcd-root-password}
            {{- else }}
            - {name: ETCD_ROOT_PASSWORD, value: secret}
            {{- end }}
          command:
            - etcd
            - --data-dir=/bitnami/etcd/data
            - --snapshot-count=5
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-client-urls=http://0.0.0.0:2379
            - --initial-advertise-peer-urls=http://$(ETCD_NAME).{{ $domain }}:2380
            - --advertise-client-urls=http://$(ETCD_NAME).{{ $domain }}:2379
            - --initial-cluster={{ range until 3 }}old-etcd-{{ . }}=http://old-etcd-{{ . }}.{{ $domain }}:2380,{{ end }}
