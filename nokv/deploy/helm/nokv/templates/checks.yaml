{{/* Refuses values that would stop or expose the cluster. It renders nothing. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,47}$" .Release.Name) }}
{{- fail "the release name becomes a host name: use a letter, then up to 47 letters, digits and hyphens" }}
{{- end }}
{{- if and .Values.tls.rootUser (not .Values.tls.secretName) }}
{{- fail "tls.rootUser requires tls.secretName: users are identified by their certificates" }}
{{- end }}

{{- with include "nokv.zoneLabel" . }}
{{- $advice := "set zones.fromPodLabel=false to spread only the pods, which is enough for three nodes" }}
{{- if not (has . (list "topology.kubernetes.io/zone" "topology.kubernetes.io/region")) }}
{{- fail (printf "the nodes cannot read their zone, because Kubernetes does not copy the label %s to pods: %s" . $advice) }}
{{- else if semverCompare "<1.35.0-0" $.Capabilities.KubeVersion.Version }}
{{- fail (printf "the nodes can read their zone only in Kubernetes 1.35 and later (for `helm template`, add --kube-version): %s" $advice) }}
{{- end }}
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
{{/* After a failed upgrade, Helm reuses the values from before it, with any old shrinkTo. */}}
{{- if lt $nodes (int .replicas) }}
{{- $last := lookup "v1" "Secret" $.Release.Namespace (printf "sh.helm.release.v1.%s.v%d" $.Release.Name (sub $.Release.Revision 1)) }}
{{- if eq (dig "metadata" "labels" "status" "" $last) "failed" }}
{{- fail (printf "the last upgrade failed, and this one would stop nodes: first upgrade with nodes=%d,shrinkTo=0" (int .replicas)) }}
{{- end }}
{{- end }}
{{- $args := (first .template.spec.containers).args }}
{{- if and (has "--ca-path=/etc/nokv/tls/ca.crt" $args) (not (has "--tls=accept" $args)) (not $.Values.tls.secretName) }}
{{- fail (print "this turns TLS off: first upgrade with extraArgs={--tls=accept}; " $advice) }}
{{- end }}
{{- end }}
