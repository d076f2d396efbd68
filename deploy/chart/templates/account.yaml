{{- /* The Pods create the ConfigMap. As a template, it would be reset by GitOps, and uninstalled. */}}
{{- define "kvorum.memberRules" -}}
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ . }}-cluster]
  verbs: [get, create, patch, update]
- apiGroups: [apps]
  resources: [statefulsets, statefulsets/scale]
  resourceNames: [{{ quote . }}]
  verbs: [get]
{{- end }}
{{- include "kvorum.account" (list . "member" "" (.Values.serviceAccount).annotations (include "kvorum.memberRules" (include "kvorum.name" .))) }}
