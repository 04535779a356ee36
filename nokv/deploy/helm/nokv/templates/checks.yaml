{{/* Refuses values that would stop or expose the cluster. It renders nothing. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,47}$" .Release.Name) }}
{{- fail "the release name becomes a host name: use a letter, then up to 47 letters, digits and hyphens" }}
{{- end }}
{{- if and .Values.tls.rootUser (not .Values.tls.secretName) }}
{{- fail "tls.rootUser requires tls.secretName: users are identified by their certificates" }}
{{- end }}

{{- if .Values.gateway.replicas }}
{{- if ne (empty .Values.tls.secretName) (empty .Values.gateway.secretName) }}
{{- fail "set both tls.secretName and gateway.secretName, or neither" }}
{{- end }}
{{- if and (ne .Values.gateway.serviceType "ClusterIP") (not .Values.gateway.secretName) }}
{{- fail "without TLS, anybody who reaches a gateway can read and write all data: set gateway.secretName" }}
{{- end }}
{{- end }}

{{/* `helm upgrade --set` resets all other values to their defaults. */}}
{{- $advice := "to keep the current values, add --reset-then-reuse-values" }}
{{- $nodes := int .Values.nodes }}
{{- if ne (int .Values.shrinkTo) $nodes }}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-%d" .Release.Name $nodes) }}
{{- fail (printf "there are more volumes than nodes: run `nokv store remove` first, then set shrinkTo=%d; %s" $nodes $advice) }}
{{- else if .Values.shrinkTo }}
{{- fail "shrinkTo differs from nodes: set shrinkTo=0" }}
{{- end }}
{{- end }}
{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name).spec }}
{{- $args := (first .template.spec.containers).args }}
{{- if and (has "--ca-path=/etc/nokv/tls/ca.crt" $args) (not (has "--tls=accept" $args)) (not $.Values.tls.secretName) }}
{{- fail (print "this turns TLS off: first upgrade with extraArgs={--tls=accept}; " $advice) }}
{{- end }}
{{- end }}
