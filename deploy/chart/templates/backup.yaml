{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $hasTls := ne .Values.tls.source "none" }}
{{- if and (hasPrefix "/" $backup.store) (not $backup.existingClaim) }}
{{- fail "backup.store is a directory, so backup.existingClaim must name its claim" }}
{{- end }}

{{- /* Credentials become variables, since everybody on a node can read a command line. */}}
{{- $args := list }}
{{- $login := dict }}
{{- range $backup.extraArgs }}
{{- if regexMatch "^--(user|password)=" . }}
{{- $flag := splitn "=" 2 (trimPrefix "--" .) }}
{{- $_ := set $login (upper $flag._0) $flag._1 }}
{{- else }}
{{- $args = append $args . }}
{{- end }}
{{- end }}
{{- $isRoot := and (.Values.auth).rootPasswordSecret (not $login) }}

{{- $account := "default" }}
{{- with ($backup.serviceAccount).annotations }}
{{- $account = print (include "kvorum.name" $) "-backup" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kvorum.metadata" (list $ "backup" "-backup") | nindent 2 }}
  annotations: {{ toJson . }}
---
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
      {{- include "kvorum.podMetadata" (list . "backup" $backup) | nindent 6 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      # Kubernetes fills each of these from the other, so one that Helm does not manage would bring
      # back the name of a deleted account.
      serviceAccountName: {{ $account }}
      serviceAccount: {{ $account }}
      automountServiceAccountToken: false
      # The service stores its last changes at SIGTERM, which takes longer while members restart.
      terminationGracePeriodSeconds: 120
      containers:
        - name: backup
          {{- include "kvorum.container" . | nindent 10 }}
          # A copy of the namespace has the same store, where its backups would pass for the latest.
          command:
            - sh
            - -c
            - |
              [ "$KVORUM_NAMESPACE" = {{ quote .Release.Namespace }} ] && exec "$0" "$@"
              echo "not starting: this Pod is a copy, and the store belongs to the release in namespace {{ .Release.Namespace }}" >&2
              exit 1
            - kvorum
            - backup
          args:
            - {{ print "--store=" $backup.store | quote }}
            - {{ print "--schedule=" $backup.schedule | quote }}
            - --keep={{ int $backup.keep }}
            - --listen-status-url=http://0.0.0.0:2390
            {{- range $args }}
            - {{ quote . }}
            {{- end }}
          {{- with $backup.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            {{- include "kvorum.namespaceEnv" . | nindent 12 }}
            - {name: ETCDCTL_ENDPOINTS, value: {{ include "kvorum.endpoint" . | quote }}}
            {{- if $hasTls }}
            {{- include "kvorum.clientEnv" . | nindent 12 }}
            {{- end }}
            {{- range $flag, $value := $login }}
            - {name: ETCDCTL_{{ $flag }}, value: {{ quote $value }}}
            {{- end }}
            {{- if $isRoot }}
            {{- include "kvorum.passwordEnv" . | nindent 12 }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 2390}
          readinessProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 5
          resources: {{ toJson $backup.resources }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $isRoot }}
            {{- include "kvorum.passwordMount" . | nindent 12 }}
            {{- end }}
            {{- if $hasTls }}
            - {name: client-tls, mountPath: /etc/etcd/client, readOnly: true}
            {{- end }}
            {{- if $backup.existingClaim }}
            - {name: store, mountPath: /store}
            {{- end }}
            {{- include "kvorum.items" .Values.extraVolumeMounts | indent 12 }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $isRoot }}
        {{- include "kvorum.passwordVolume" . | nindent 8 }}
        {{- end }}
        {{- if $hasTls }}
        {{- include "kvorum.secretVolume" (list . "client") | nindent 8 }}
        {{- end }}
        {{- with $backup.existingClaim }}
        - name: store
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- include "kvorum.items" .Values.extraVolumes | indent 8 }}
{{- end }}
