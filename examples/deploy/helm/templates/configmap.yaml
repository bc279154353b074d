apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "graft.labels" . | nindent 4 }}
data:
  {{- range $component, $_ := include "graft.components" . | fromYaml }}
  {{ $component }}.yaml: | {{- include "graft.settings" (list $ $component) | nindent 4 }}
  {{- end }}
