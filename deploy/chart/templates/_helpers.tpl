{{/* `helm upgrade --reuse-values` gives no default to a value that 0.4.0 lacks, so each may be missing. */}}

{{/* The longest name made from it is a CronJob's, which may have 52 characters. */}}
{{- define "kvorum.name" -}}
{{- $name := .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,37}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name a Service: set fullnameOverride to a DNS label of at most 39 characters" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* All subcharts of a release share .Release, so each leaves its name and its selector there. */}}
{{- define "kvorum.checkUnique" -}}
{{- $name := print "the name " (include "kvorum.name" .) -}}
{{- $selector := print "the selector app.kubernetes.io/name=" (.Values.nameOverride | default "kvorum") -}}
{{- range $claim := list $selector $name -}}
{{- $owner := get $.Release $claim | default $.Template.BasePath -}}
{{- if ne $owner $.Template.BasePath -}}
{{- fail (printf "%s and %s both have %s: give each its own nameOverride, and no common fullnameOverride. If they are installed already, first read \"Subcharts\" in docs/reference/helm-chart.md" (dir $owner) (dir $.Template.BasePath) $claim) -}}
{{- end -}}
{{- $_ := set $.Release $claim $owner -}}
{{- end -}}
{{- end }}

{{/* A Pod's text has no namespace, or a copy in another one would act on the original. */}}
{{- define "kvorum.namespaceEnv" -}}
- name: KVORUM_NAMESPACE
  valueFrom:
    fieldRef: {fieldPath: metadata.namespace}
{{- end }}

{{/* The members are at POD.DOMAIN. */}}
{{- define "kvorum.domain" -}}
{{ include "kvorum.name" . }}-headless.$(KVORUM_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Not empty if there is TLS, and clients need a certificate. */}}
{{- define "kvorum.clientCertAuth" -}}
{{ if and (ne .Values.tls.source "none") (dig "clientCertAuth" true .Values.tls) }}true{{ end }}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ eq .Values.tls.source "none" | ternary "http" "https" }}
{{- end }}

{{- define "kvorum.endpoint" -}}
{{ include "kvorum.scheme" . }}://{{ include "kvorum.name" . }}.$(KVORUM_NAMESPACE).svc.{{ .Values.clusterDomain }}:2379
{{- end }}

{{/* Takes the context and a component. */}}
{{- define "kvorum.labels" -}}
app.kubernetes.io/name: {{ (first .).Values.nameOverride | default "kvorum" | quote }}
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

{{/* Takes the context, a component, and its own values, which override those for all Pods. */}}
{{- define "kvorum.podMetadata" -}}
{{- $all := (first .).Values -}}
{{- $selector := include "kvorum.labels" (initial .) | fromYaml -}}
labels: {{ mergeOverwrite dict ($all.podLabels | default dict) ((last .).podLabels | default dict) $selector | toJson }}
{{- with mergeOverwrite dict ($all.podAnnotations | default dict) ((last .).podAnnotations | default dict) }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Appends to a list. */}}
{{- define "kvorum.items" -}}
{{- range . }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* What all Pods share. Service links would set variables that etcd takes for flags. */}}
{{- define "kvorum.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- $secrets := .Values.image.pullSecrets | default list }}
{{- $global := (.Values.global).imagePullSecrets | default list }}
{{- range kindIs "slice" $global | ternary $global (list $global) }}
{{- if kindIs "map" . }}
{{- $secrets = append $secrets .name }}
{{- else }}
{{- $secrets = append $secrets . }}
{{- end }}
{{- end }}
{{- with compact $secrets | uniq }}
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

{{/* The file follows the Secret. The variable does not, but etcdctl needs it. */}}
{{- define "kvorum.passwordEnv" -}}
- {name: KVORUM_ROOT_PASSWORD_FILE, value: /run/kvorum/auth/password}
- {name: ETCDCTL_USER, value: root}
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ quote .Values.auth.rootPasswordSecret }}
      key: {{ .Values.auth.rootPasswordKey | default "password" | quote }}
{{- end }}

{{- define "kvorum.passwordMount" -}}
- {name: kvorum-root, mountPath: /run/kvorum/auth, readOnly: true}
{{- end }}

{{- define "kvorum.passwordVolume" -}}
- name: kvorum-root
  secret:
    secretName: {{ quote .Values.auth.rootPasswordSecret }}
    defaultMode: 288
    items:
      - {key: {{ .Values.auth.rootPasswordKey | default "password" | quote }}, path: password}
{{- end }}

{{/* Helm reads a number in a values file as a float, and would print 4.294967296e+09. */}}
{{- define "kvorum.string" -}}
{{ kindIs "float64" . | ternary (int64 .) . | quote }}
{{- end }}
