{{- if (.Values.networkPolicy).enabled }}
# Only ingress: a policy cannot select the API server, which the members need.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvorum.metadata" (list . "member" "") | nindent 2 }}
spec:
  {{- $members := dict "matchLabels" (include "kvorum.labels" (list . "member") | fromYaml) }}
  {{- $backup := dict "matchLabels" (include "kvorum.labels" (list . "backup") | fromYaml) }}
  {{- $certificates := dict "matchLabels" (include "kvorum.labels" (list . "certificates") | fromYaml) }}
  podSelector: {{ toJson $members }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2380}]
      from:
        - podSelector: {{ toJson $members }}
    - ports: [{port: 2379}]
      from:
        - podSelector: {{ toJson $members }}
        - podSelector: {{ toJson $backup }}
        - podSelector: {{ toJson $certificates }}
        {{- range dig "clients" (list (dict "podSelector" dict)) .Values.networkPolicy }}
        - {{ toJson . }}
        {{- end }}
    - ports: [{port: 2381}]
{{- end }}
