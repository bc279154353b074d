{{- if not .Values.image }}
{{- fail "set `image` to an image built from examples/deploy/compose/Dockerfile" }}
{{- end }}
{{- if eq (empty .Values.tls.secretName) (empty .Values.tls.certManager.issuer) }}
{{- fail "set exactly one of `tls.secretName` and `tls.certManager.issuer`" }}
{{- end }}
{{- if or (lt (int .Values.founders) 1) (lt (int .Values.voters.replicas) (int .Values.founders)) }}
{{- fail "`founders` must be between 1 and `voters.replicas`" }}
{{- end }}
{{- if eq .Values.jobs.namespace .Release.Namespace }}
{{- fail "`jobs.namespace` must differ from the release's namespace, where a Job could mount the members' keys" }}
{{- end }}
