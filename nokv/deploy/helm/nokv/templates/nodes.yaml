{{- $labels := include "nokv.labels" (list . "node") -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  # A node cannot become ready before the others resolve its name.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: rpc, port: 20160}
    - {name: status, port: 21160}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ quote .Release.Name }}
  replicas: {{ .Values.nodes }}
  # The first node is not ready without a quorum. Rolling updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "nokv.podMetadata" (list . "node") | nindent 6 }}
    spec:
      {{- include "nokv.pod" (list . .Values.tls.secretName) | nindent 6 }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
      terminationGracePeriodSeconds: 60
      {{- with include "nokv.nodeAffinity" . }}
      affinity: {{ . }}
      {{- end }}
      {{- with include "nokv.spreadConstraints" (list . "node" .Values.topologySpreadConstraints) }}
      topologySpreadConstraints: {{ . }}
      {{- end }}
      containers:
        - name: nokv
          {{- include "nokv.container" . | nindent 10 }}
          args:
            - serve
            - --workdir=/data
            - --addr=0.0.0.0:20160
            - --advertise-addr=$(NOKV_ADDR)
            - --join={{ include "nokv.addresses" . }}
            - --cluster-name={{ include "nokv.clusterName" . }}
            - --memory-limit=auto
            {{- if include "nokv.zoneLabel" . }}
            - --label=zone=$(POD_ZONE)
            {{- if not (contains "--location-labels" (toString .Values.extraArgs)) }}
            - --location-labels=zone
            {{- end }}
            {{- end }}
            {{- if .Values.tls.secretName }}
            {{- include "nokv.tlsFlags" . | nindent 12 }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ include "nokv.string" . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- with include "nokv.zoneLabel" . }}
            - name: POD_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['{{ . }}']"}
            {{- end }}
            # With these, commands under `kubectl exec` need no flags.
            - name: NOKV_ADDR
              value: $(POD_NAME).{{ include "nokv.domain" . }}:20160
            {{- if .Values.tls.secretName }}
            - {name: NOKV_CA_PATH, value: /etc/nokv/tls/ca.crt}
            - {name: NOKV_CERT_PATH, value: /etc/nokv/tls/tls.crt}
            - {name: NOKV_KEY_PATH, value: /etc/nokv/tls/tls.key}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: rpc, containerPort: 20160}
            - {name: status, containerPort: 21160}
          {{- include "nokv.probes" (list . "status") | nindent 10 }}
            initialDelaySeconds: {{ .Values.dnsCacheSeconds }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- include "nokv.mounts" . | nindent 12 }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
