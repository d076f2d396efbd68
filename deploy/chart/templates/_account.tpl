{{/* Takes the context, a component, the suffix of the account's name, its annotations, and its rules. */}}
{{- define "kvorum.account" -}}
{{- $metadata := include "kvorum.metadata" (slice . 0 3) -}}
{{- $name := (fromYaml $metadata).name | quote -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
  {{- with index . 3 }}
  annotations: {{ toJson . }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  {{- last . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
# Without a namespace, the account is that of the binding's, in a copy too.
subjects:
  - {kind: ServiceAccount, name: {{ $name }}}
{{- end }}
