# For discovery, pod names and scraping, which must all work without a quorum.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "graft.labels" . | nindent 4 }}
    app.kubernetes.io/component: members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "graft.labels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 7400 }
    - { name: metrics, port: 7480 }
---
# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "graft.labels" . | nindent 4 }}
spec:
  selector: {{- include "graft.labels" . | nindent 4 }}
    app.kubernetes.io/component: voters
  ports:
    - { name: grpc, port: 7400 }
    {{- if .Values.web.tlsSecretName }}
    - { name: web, port: 7443 }
    {{- end }}
