{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "graft.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "graft.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [port: 7400]
      from:
        - podSelector:
            matchLabels: {{- include "graft.labels" . | nindent 14 }}
    {{- /* An empty `from` would admit everyone, so its rule is omitted. */}}
    {{- with .Values.networkPolicy.clients }}
    - ports: [port: 7400, port: 7443]
      from: {{ toJson . }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [port: 7480]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
