{{- define "nokv.initPod" -}}
metadata:
  {{- include "nokv.podMetadata" (list . "init") | nindent 2 }}
spec:
  {{- include "nokv.pod" (list . .Values.tls.secretName) | nindent 2 }}
  restartPolicy: OnFailure
  containers:
    - name: init
      {{- include "nokv.container" . | nindent 6 }}
      args:
        - cluster
        - init
        - --addr={{ include "nokv.addresses" . }}
        - --cluster-name={{ include "nokv.clusterName" . }}
        - --timeout=5m
        {{- with .Values.tls.rootUser }}
        - {{ printf "--root-user=%s" . | quote }}
        {{- end }}
        {{- if .Values.tls.secretName }}
        {{- include "nokv.tlsFlags" . | nindent 8 }}
        {{- end }}
      volumeMounts: {{- include "nokv.mounts" . | nindent 8 }}
      resources:
        requests: {cpu: 100m}
        limits: {memory: 256Mi}
{{- end }}
{{- $pod := include "nokv.initPod" . -}}
# Not a hook: `helm install --wait` runs hooks when the nodes are ready, and they wait for this job.
apiVersion: batch/v1
kind: Job
metadata:
  # A job's pod cannot be changed, so another pod makes another job. The command is safe to repeat.
  name: {{ .Release.Name }}-init-{{ sha256sum $pod | trunc 8 }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "nokv.labels" (list . "init") | nindent 4 }}
spec:
  backoffLimit: 100
  template: {{- $pod | nindent 4 }}
