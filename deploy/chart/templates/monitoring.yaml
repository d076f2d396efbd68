{{- /* files/ has what `kvorum deploy` generates. The operator names a job NAMESPACE/PODMONITOR. */}}
{{- $monitoring := .Values.monitoring }}
{{- $job := printf "%s/%s" .Release.Namespace (include "kvorum.name" .) }}
{{- if and (or $monitoring.alerts $monitoring.dashboard) (not $monitoring.podMonitor) }}
{{- fail "monitoring.alerts and monitoring.dashboard need monitoring.podMonitor" }}
{{- end }}

{{- if $monitoring.podMonitor }}
{{- range $component := .Values.backup.enabled | ternary (list "member" "backup") (list "member") }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "kvorum.metadata" (list $ $component (eq $component "backup" | ternary "-backup" "")) | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "kvorum.labels" (list $ $component) | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      # A Pod's address changes at each start.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- end }}

{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "kvorum.metadata" (list . "member" "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/alerts.yaml" | replace ".*etcd.*" $job | replace ".*kvorum-backup.*" (print $job "-backup") | nindent 2 }}
{{- end }}

{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvorum.metadata" (list . "member" "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  {{- $dashboard := .Files.Get "files/dashboard.json" | replace ".*etcd.*" $job | fromJson }}
  {{- $_ := set $dashboard "title" (print "etcd " $job) }}
  {{- $_ := set $dashboard "uid" (sha256sum $job | trunc 16) }}
  {{ replace "/" "-" $job }}.json: {{ toJson $dashboard | quote }}
{{- end }}
