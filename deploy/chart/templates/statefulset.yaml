{{- $name := include "kvorum.name" . }}
{{- $labels := include "kvorum.labels" (list . "member") }}
{{- $scheme := include "kvorum.scheme" . }}
{{- $domain := include "kvorum.domain" . }}
{{- $hasTls := ne .Values.tls.source "none" }}
{{- $restore := .Values.restore }}
{{- $password := (.Values.auth).rootPasswordSecret | default "" }}
{{- include "kvorum.checkUnique" . }}
{{- if not (or $password (dig "clientCertAuth" true .Values.tls)) }}
{{- fail "tls.clientCertAuth=false needs auth.rootPasswordSecret, or anybody could connect" }}
{{- end }}
{{- range .Values.extraVolumeMounts }}
{{- if hasPrefix "/var/lib/etcd/" (print (clean .mountPath) "/") }}
{{- fail "extraVolumeMounts cannot mount into /var/lib/etcd, which has the member's data" }}
{{- end }}
{{- end }}
{{- if and $restore.store $restore.snapshot }}
{{- fail "set restore.store or restore.snapshot, not both" }}
{{- end }}
{{- if and (hasPrefix "/" $restore.store) (not $restore.existingClaim) }}
{{- fail "restore.store is a directory, so restore.existingClaim must name its claim" }}
{{- end }}

{{- /* The restore gets its Secret from files, unless Kubernetes must expand a $(KEY). */}}
{{- $restoreNeedsEnv := contains "$(" (toJson $restore) }}
{{- $mountsRestoreSecret := and $restore.envSecret (not $restoreNeedsEnv) }}

{{- /* A learner does not vote, so one that never starts need not keep others from joining. */}}
{{- $flags := dict
  "data-dir" "/var/lib/etcd/data"
  "initial-cluster-state" "existing"
  "initial-advertise-peer-urls" (printf "%s://$(ETCD_NAME).%s:2380" $scheme $domain)
  "advertise-client-urls" (printf "%s://$(ETCD_NAME).%s:2379" $scheme $domain)
  "listen-peer-urls" (printf "%s://0.0.0.0:2380" $scheme)
  "listen-client-urls" (printf "%s://0.0.0.0:2379" $scheme)
  "listen-metrics-urls" "http://0.0.0.0:2381"
  "max-learners" 7
  "auto-compaction-mode" .Values.autoCompaction.mode
  "auto-compaction-retention" .Values.autoCompaction.retention
}}
{{- if .Values.defrag.enabled }}
{{- $_ := set $flags "kvorum-defrag-schedule" .Values.defrag.schedule }}
{{- $_ := set $flags "kvorum-defrag-rule" .Values.defrag.rule }}
{{- end }}
{{- if $hasTls }}
{{- range $plane := list "" "peer-" }}
{{- $_ := set $flags (print $plane "client-cert-auth") true }}
{{- $_ := set $flags (print $plane "trusted-ca-file") "/etc/etcd/member/ca.crt" }}
{{- $_ := set $flags (print $plane "cert-file") "/etc/etcd/member/tls.crt" }}
{{- $_ := set $flags (print $plane "key-file") "/etc/etcd/member/tls.key" }}
{{- end }}
{{- /* DNS lags behind a Pod's new address. A peer is known by a name that no client's certificate has. */}}
{{- $_ := set $flags "peer-skip-client-san-verification" true }}
{{- $_ := set $flags "peer-cert-allowed-hostname" (printf "%s-0.%s" $name $domain) }}
{{- end }}
{{- $decided := printf "^(%s|name|wal-dir|config-file|force-new-cluster|initial-cluster.*|discovery.*)$" (keys $flags | join "|") }}
{{- if and $hasTls (not (include "kvorum.clientCertAuth" .)) }}
{{- /* A trusted CA alone makes etcd ask for a certificate. */}}
{{- $_ := set (unset $flags "trusted-ca-file") "client-cert-auth" false }}
{{- end }}
{{- $crlSecret := .Values.tls.crlSecret | default "" }}
{{- if $crlSecret }}
{{- if not (has .Values.tls.source (list "cert-manager" "secrets")) }}
{{- fail "tls.crlSecret needs tls.source=cert-manager or secrets: with chart, the Job keeps the list" }}
{{- end }}
{{- $_ := set $flags "peer-crl-file" "/etc/etcd/crl/ca.crl" }}
{{- if include "kvorum.clientCertAuth" . }}
{{- $_ := set $flags "client-crl-file" "/etc/etcd/crl/ca.crl" }}
{{- end }}
{{- end }}
{{- /* Another list would replace the chart's, whose revocations would then have no effect. */}}
{{- if or $crlSecret (eq .Values.tls.source "chart") }}
{{- $decided = print $decided "|-crl-file$" }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if and $password (has .name (list "ETCDCTL_USER" "ETCDCTL_PASSWORD")) }}
{{- fail (printf "extraEnv cannot set %s: auth.rootPasswordSecret replaces that" .name) }}
{{- end }}
{{- if and (hasPrefix "ETCD_" .name) (regexMatch $decided (trimPrefix "ETCD_" .name | lower | replace "_" "-")) }}
{{- fail (printf "extraEnv cannot set %s: the chart decides that" .name) }}
{{- end }}
{{- end }}
{{- range $flag, $value := .Values.config }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" $flag) }}
{{- fail (printf "config.%s is not the name of a flag, such as quota-backend-bytes" $flag) }}
{{- end }}
{{- if regexMatch $decided $flag }}
{{- fail (printf "config.%s cannot be set: the chart decides that" $flag) }}
{{- end }}
{{- $_ := set $flags $flag $value }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kvorum.metadata" (list . "member" "") | nindent 2 }}
spec:
  # Nothing in the Pod template depends on this, so scaling restarts no member.
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-headless
  # No Pod is ready without a quorum, so none may wait for another.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "kvorum.podMetadata" (list . "member" dict) | nindent 6 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      serviceAccountName: {{ quote $name }}
      # When scaling down, a Pod stays until its member's turn to be removed.
      terminationGracePeriodSeconds: 120
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key, $policy := dict "kubernetes.io/hostname" .Values.spread.nodes "topology.kubernetes.io/zone" .Values.spread.zones }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $policy }}
          labelSelector:
            matchLabels:
              {{- $labels | nindent 14 }}
        {{- end }}
      containers:
        - name: etcd
          {{- include "kvorum.container" . | nindent 10 }}
          command: [kvorum, pod, run{{ if $password }}, --enable-auth{{ end }}]
          {{- with or $restore.store $restore.snapshot }}
          args: {{ concat (list "--" "kvorum" "restore" (print "--store=" .)) $restore.extraArgs | toJson }}
          {{- end }}
          {{- if and $restore.envSecret $restoreNeedsEnv }}
          envFrom:
            - secretRef: {name: {{ quote $restore.envSecret }}, optional: true}
          {{- end }}
          env:
            {{- include "kvorum.namespaceEnv" . | nindent 12 }}
            # A Pod creates no cluster while its own differs from the StatefulSet's.
            - name: KVORUM_VALUES_HASH
              value: {{ list $restore (and $password .Values.auth) $scheme $domain | toJson | sha256sum | trunc 16 | quote }}
            - name: ETCD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- range $flag, $value := $flags }}
            - name: ETCD_{{ $flag | upper | replace "-" "_" }}
              value: {{ include "kvorum.string" $value }}
            {{- end }}
            {{- if eq .Values.tls.source "chart" }}
            - {name: KVORUM_CRL_FILE, value: /etc/etcd/member/ca.crl}
            {{- end }}
            - name: ETCDCTL_ENDPOINTS
              value: $(ETCD_ADVERTISE_CLIENT_URLS)
            - {name: XDG_STATE_HOME, value: /tmp}
            {{- if $hasTls }}
            {{- include "kvorum.clientEnv" . | nindent 12 }}
            {{- end }}
            {{- if $password }}
            {{- include "kvorum.passwordEnv" . | nindent 12 }}
            {{- end }}
            {{- include "kvorum.items" .Values.extraEnv | indent 12 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A Pod may wait for a quorum, a restore or its WAL for any time. /livez needs no quorum.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 15
            failureThreshold: 1000000000
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: tmp, mountPath: /tmp}
            {{- if $password }}
            {{- include "kvorum.passwordMount" . | nindent 12 }}
            {{- end }}
            {{- if $hasTls }}
            - {name: member-tls, mountPath: /etc/etcd/member, readOnly: true}
            - {name: client-tls, mountPath: /etc/etcd/client, readOnly: true}
            {{- end }}
            {{- if $crlSecret }}
            - {name: crl-tls, mountPath: /etc/etcd/crl, readOnly: true}
            {{- end }}
            {{- if $mountsRestoreSecret }}
            - {name: restore-env, mountPath: /etc/etcd/restore, readOnly: true}
            {{- end }}
            {{- if $restore.existingClaim }}
            - {name: store, mountPath: /store, readOnly: true}
            {{- end }}
            {{- include "kvorum.items" .Values.extraVolumeMounts | indent 12 }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $password }}
        {{- include "kvorum.passwordVolume" . | nindent 8 }}
        {{- end }}
        {{- if $hasTls }}
        {{- include "kvorum.secretVolume" (list . "member") | nindent 8 }}
        {{- include "kvorum.secretVolume" (list . "client") | nindent 8 }}
        {{- end }}
        {{- with $crlSecret }}
        - name: crl-tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- if $mountsRestoreSecret }}
        # Optional, so that the members still start when it has been deleted after the restore.
        - name: restore-env
          secret: {secretName: {{ quote $restore.envSecret }}, defaultMode: 288, optional: true}
        {{- end }}
        {{- with $restore.existingClaim }}
        - name: store
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- include "kvorum.items" .Values.extraVolumes | indent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "kvorum.metadata" (list . "member" "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
