apiVersion: v1
kind: Service
metadata:
  {{- include "kvorum.metadata" (list . "member" "-headless") | nindent 2 }}
spec:
  clusterIP: None
  # The members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "kvorum.labels" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kvorum.metadata" (list . "member" "") | nindent 2 }}
  {{- with (.Values.service).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- with (.Values.service).type }}
  type: {{ . }}
  {{- end }}
  selector:
    {{- include "kvorum.labels" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
