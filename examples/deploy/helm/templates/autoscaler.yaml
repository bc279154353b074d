{{- if and .Values.workers.enabled .Values.workers.autoscaling.enabled }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ .Release.Name }}-worker
  labels: {{- include "graft.labels" . | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: {{ .Release.Name }}-worker }
  minReplicas: {{ .Values.workers.replicas }}
  maxReplicas: {{ .Values.workers.autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: { type: Utilization, averageUtilization: {{ .Values.workers.autoscaling.cpuUtilization }} }
  behavior:
    scaleDown: # slowly, since steps that outlast the drain restart elsewhere
      policies: [{ type: Pods, value: 1, periodSeconds: 120 }]
{{- end }}
