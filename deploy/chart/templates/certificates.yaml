{{- define "kvorum.certificateRules" -}}
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ . }}-ca, {{ . }}-member, {{ . }}-client]
  verbs: [get, create, patch, update]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ . }}-revoke]
  verbs: [get]
- apiGroups: [apps]
  resources: [statefulsets/scale]
  resourceNames: [{{ quote . }}]
  verbs: [get]
{{- end }}

{{- /* Takes the context and the hosts. */}}
{{- define "kvorum.certificateJob" -}}
{{- $name := include "kvorum.name" (first .) -}}
{{- $job := (first .).Values.tls.job | default dict -}}
template:
  metadata:
    {{- include "kvorum.podMetadata" (list (first .) "certificates" $job) | nindent 4 }}
  spec:
    {{- include "kvorum.pod" (first .) | nindent 4 }}
    serviceAccountName: {{ $name }}-certificates
    restartPolicy: OnFailure
    containers:
      - name: certificates
        {{- include "kvorum.container" (first .) | nindent 8 }}
        command: [kvorum, pod, certificates]
        args:
          - --name={{ $name }}
          {{- range last . }}
          - {{ print "--host=" . | quote }}
          {{- end }}
        env:
          {{- include "kvorum.namespaceEnv" . | nindent 10 }}
        resources: {{ $job.resources | default (dict "requests" (dict "cpu" "10m" "memory" "96Mi")) | toJson }}
        volumeMounts:
          - {name: tmp, mountPath: /tmp}
    volumes:
      - name: tmp
        emptyDir: {medium: Memory}
{{- end }}

{{- $name := include "kvorum.name" . }}
{{- $service := print $name ".$(KVORUM_NAMESPACE)" }}
{{- $domain := include "kvorum.domain" . }}
{{- $hosts := list (print "*." $domain) $domain $name $service (print $service ".svc") (print $service ".svc." .Values.clusterDomain) }}
{{- $hosts = concat $hosts (list "localhost" "127.0.0.1") .Values.tls.extraHosts }}

{{- if eq .Values.tls.source "chart" }}
{{- $job := include "kvorum.certificateJob" (list . $hosts) }}
{{ include "kvorum.account" (list . "certificates" "-certificates" dict (include "kvorum.certificateRules" $name)) }}
---
# A Job cannot be changed, so its name depends on its content.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kvorum.metadata" (list . "certificates" (print "-certificates-" (sha256sum $job | trunc 8))) | nindent 2 }}
spec:
  {{- $job | nindent 2 }}
---
# The certificates are valid for a year, and the members reload them.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "kvorum.metadata" (list . "certificates" "-certificates") | nindent 2 }}
spec:
  schedule: 0 4 1 */3 *
  concurrencyPolicy: Replace
  jobTemplate:
    spec:
      {{- $job | nindent 6 }}

{{- else if eq .Values.tls.source "cert-manager" }}
{{- $names := list }}
{{- $addresses := list }}
{{- range $hosts }}
{{- if regexMatch "^[0-9.]+$|:" . }}
{{- $addresses = append $addresses . }}
{{- else }}
{{- $names = append $names (replace "$(KVORUM_NAMESPACE)" $.Release.Namespace .) }}
{{- end }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kvorum.metadata" (list . "certificates" "-member") | nindent 2 }}
spec:
  secretName: {{ $name }}-member
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  privateKey: {algorithm: ECDSA}
  commonName: {{ quote $name }}
  dnsNames: {{ toJson $names }}
  ipAddresses: {{ toJson $addresses }}
  usages: [digital signature, server auth, client auth]
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kvorum.metadata" (list . "certificates" "-client") | nindent 2 }}
spec:
  secretName: {{ $name }}-client
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  privateKey: {algorithm: ECDSA}
  commonName: root
  usages: [digital signature, client auth]
{{- end }}
