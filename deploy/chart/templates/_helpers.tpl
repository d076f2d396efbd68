{{/* The longest name made from it is a CronJob's, which may have 52 characters. */}}
{{- define "kvorum.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,37}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name a Service: set fullnameOverride to a DNS label of at most 39 characters" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The members are at POD.DOMAIN. */}}
{{- define "kvorum.domain" -}}
{{ include "kvorum.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ eq .Values.tls.source "none" | ternary "http" "https" }}
{{- end }}

{{- define "kvorum.endpoint" -}}
{{ include "kvorum.scheme" . }}://{{ include "kvorum.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:2379
{{- end }}

{{/* Takes the context and a component. */}}
{{- define "kvorum.labels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes the context, a component, and the suffix of the object's name. */}}
{{- define "kvorum.metadata" -}}
name: {{ print (include "kvorum.name" (first .)) (last .) | quote }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "kvorum.labels" (initial .) | nindent 2 }}
{{- end }}

{{/* What all Pods share. Service links would set variables that etcd takes for flags. */}}
{{- define "kvorum.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvorum.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* Takes the context, and member or client. */}}
{{- define "kvorum.secret" -}}
{{- $tls := (first .).Values.tls -}}
{{- if eq $tls.source "secrets" -}}
{{ get $tls (printf "%sSecret" (last .)) }}
{{- else -}}
{{ include "kvorum.name" (first .) }}-{{ last . }}
{{- end -}}
{{- end }}

{{/* Takes the same. The mode is 0440: only fsGroup reads the key. */}}
{{- define "kvorum.secretVolume" -}}
- name: {{ last . }}-tls
  secret:
    secretName: {{ include "kvorum.secret" . | quote }}
    defaultMode: 288
{{- end }}

{{- define "kvorum.clientEnv" -}}
- {name: ETCDCTL_CACERT, value: /etc/etcd/client/ca.crt}
- {name: ETCDCTL_CERT, value: /etc/etcd/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/etcd/client/tls.key}
{{- end }}

{{/* Helm reads a number in a values file as a float, and would print 4.294967296e+09. */}}
{{- define "kvorum.string" -}}
{{ kindIs "float64" . | ternary (int64 .) . | quote }}
{{- end }}
