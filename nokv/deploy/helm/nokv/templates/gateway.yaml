{{- if .Values.gateway.replicas }}
{{- $labels := include "nokv.labels" (list . "gateway") -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-gateway
  namespace: {{ quote .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  type: {{ .Values.gateway.serviceType }}
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: web, port: 8080}
    - {name: redis, port: 6379}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-gateway
  namespace: {{ quote .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ .Values.gateway.replicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "nokv.podMetadata" (list . "gateway") | nindent 6 }}
    spec:
      {{- include "nokv.pod" (list . .Values.gateway.secretName) | nindent 6 }}
      {{- with .Values.gateway.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- with include "nokv.spreadConstraints" (list . "gateway" .Values.gateway.topologySpreadConstraints) }}
      topologySpreadConstraints: {{ . }}
      {{- end }}
      containers:
        - name: gateway
          {{- include "nokv.container" . | nindent 10 }}
          args:
            - gateway
            - --addr={{ include "nokv.addresses" . }}
            - --cluster-name={{ include "nokv.clusterName" . }}
            - --http=0.0.0.0:8080
            - --redis=0.0.0.0:6379
            {{- if .Values.gateway.secretName }}
            - --tls=require
            {{- include "nokv.tlsFlags" . | nindent 12 }}
            {{- else }}
            - --open
            {{- end }}
            {{- range .Values.gateway.extraArgs }}
            - {{ include "nokv.string" . }}
            {{- end }}
          ports:
            - {name: web, containerPort: 8080}
            - {name: redis, containerPort: 6379}
          {{- include "nokv.probes" (list . "web") | nindent 10 }}
          resources: {{ toJson .Values.gateway.resources }}
          volumeMounts: {{- include "nokv.mounts" . | nindent 12 }}
          lifecycle:
            # The service still sends connections here for a moment.
            preStop:
              exec: {command: [sleep, "5"]}
{{- end }}
