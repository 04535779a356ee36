{{- if (.Values.serviceAccount).create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "nokv.serviceAccount" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "nokv.labels" (list . "account") | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  {{- include "nokv.annotations" . | nindent 2 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
