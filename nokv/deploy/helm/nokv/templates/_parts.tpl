{{- define "nokv.domain" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "nokv.clusterName" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}
{{- end }}

{{/* The first three nodes only, so that adding a node restarts no other. */}}
{{- define "nokv.addresses" -}}
{{- range $i := until (min 3 .Values.nodes | int) -}}
{{ if $i }},{{ end }}{{ $.Release.Name }}-{{ $i }}.{{ include "nokv.domain" $ }}:20160
{{- end -}}
{{- end }}

{{/* Arguments: the chart's context and a component. */}}
{{- define "nokv.labels" -}}
app.kubernetes.io/name: nokv
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* A value as a string. Helm reads all numbers as floats, and `quote` alone prints 10485760 as 1.048576e+07. */}}
{{- define "nokv.string" -}}
{{ ternary (toJson .) . (kindIs "float64" .) | quote }}
{{- end }}

{{/* The annotations in a metadata block. Argument: a map that is not empty. */}}
{{- define "nokv.annotations" -}}
annotations:
{{- range $name, $value := . }}
  {{ quote $name }}: {{ include "nokv.string" $value }}
{{- end }}
{{- end }}

{{/* Arguments: the chart's context and a component. */}}
{{- define "nokv.podMetadata" -}}
labels: {{- include "nokv.labels" . | nindent 2 }}
{{- with (first .).Values.podAnnotations }}
{{ include "nokv.annotations" . }}
{{- end }}
{{- end }}

{{/* Empty for the namespace's default account. */}}
{{- define "nokv.serviceAccount" -}}
{{- with .Values.serviceAccount }}{{ .name | default (ternary $.Release.Name "" (eq .create true)) }}{{ end }}
{{- end }}

{{/* What all pods have in common. It ends with the volumes. Arguments: the chart's context and the TLS secret. */}}
{{- define "nokv.pod" -}}
{{- $values := (first .).Values -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson $values.image.pullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
{{- with $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with include "nokv.serviceAccount" (first .) }}
serviceAccountName: {{ quote . }}
{{- end }}
volumes:
  # A load is checked here before anything is written.
  - {name: tmp, emptyDir: {}}
{{- with last . }}
  - name: tls
    secret:
      secretName: {{ quote . }}
      defaultMode: 288 # 0440: NoKV refuses a key that everybody can read.
{{- end }}
{{- end }}

{{- define "nokv.container" -}}
{{- $repository := required "set image.repository to your NoKV image; none is published" .Values.image.repository -}}
{{- if .Values.image.digest -}}
image: "{{ $repository }}@{{ .Values.image.digest }}"
{{- else -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
{{- end }}
command: [nokv]
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "nokv.tlsFlags" -}}
- --ca-path=/etc/nokv/tls/ca.crt
- --cert-path=/etc/nokv/tls/tls.crt
- --key-path=/etc/nokv/tls/tls.key
{{- end }}

{{- define "nokv.mounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.secretName }}
- {name: tls, mountPath: /etc/nokv/tls, readOnly: true}
{{- end }}
{{- end }}

{{/* It ends with the readiness probe. Arguments: the chart's context and the name of a port. */}}
{{- define "nokv.probes" -}}
{{- $scheme := ternary "HTTP" "HTTPS" (empty (first .).Values.tls.secretName) -}}
livenessProbe:
  httpGet: {path: /livez, port: {{ last . }}, scheme: {{ $scheme }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: {{ last . }}, scheme: {{ $scheme }}}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 3
{{- end }}
