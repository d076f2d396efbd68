{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $hasTls := ne .Values.tls.source "none" }}
{{- if and (hasPrefix "/" $backup.store) (not $backup.existingClaim) }}
{{- fail "backup.store is a directory, so backup.existingClaim must name its claim" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kvorum.metadata" (list . "backup" "-backup") | nindent 2 }}
spec:
  replicas: 1
  # A store has one writer.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "kvorum.labels" (list . "backup") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kvorum.labels" (list . "backup") | nindent 8 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: backup
          {{- include "kvorum.container" . | nindent 10 }}
          command: [kvorum, backup]
          args:
            - {{ print "--store=" $backup.store | quote }}
            - {{ print "--schedule=" $backup.schedule | quote }}
            - --keep={{ int $backup.keep }}
            - --listen-status-url=http://0.0.0.0:2390
            {{- range $backup.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with $backup.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            - {name: ETCDCTL_ENDPOINTS, value: {{ include "kvorum.endpoint" . | quote }}}
            {{- if $hasTls }}
            {{- include "kvorum.clientEnv" . | nindent 12 }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 2390}
          readinessProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 5
          resources: {{ toJson $backup.resources }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $hasTls }}
            - {name: client-tls, mountPath: /etc/etcd/client, readOnly: true}
            {{- end }}
            {{- if $backup.existingClaim }}
            - {name: store, mountPath: /store}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $hasTls }}
        {{- include "kvorum.secretVolume" (list . "client") | nindent 8 }}
        {{- end }}
        {{- with $backup.existingClaim }}
        - name: store
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
{{- end }}
