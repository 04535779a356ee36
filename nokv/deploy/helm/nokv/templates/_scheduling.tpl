{{/*
Where pods run. `helm upgrade --reuse-values` omits the defaults of values that an earlier chart did not have, so each
of these values may be missing.
*/}}

{{/* The label that names a machine's zone. Empty unless zones are enabled. */}}
{{- define "nokv.zoneKey" -}}
{{- if (.Values.zones).enabled }}{{ .Values.zones.topologyKey | default "topology.kubernetes.io/zone" }}{{ end }}
{{- end }}

{{/* The same, but empty unless the nodes read their zone from their pod. */}}
{{- define "nokv.zoneLabel" -}}
{{- if dig "fromPodLabel" true (.Values.zones | default dict) }}{{ include "nokv.zoneKey" . }}{{ end }}
{{- end }}

{{/* Arguments: the chart's context and a component. */}}
{{- define "nokv.selector" -}}
matchLabels: {{- include "nokv.labels" . | nindent 2 }}
{{- end }}

{{/* The user's affinity of the nodes, with the rule of oneNodePerMachine added. */}}
{{- define "nokv.nodeAffinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- if .Values.oneNodePerMachine }}
{{- $selector := include "nokv.selector" (list . "node") | fromYaml }}
{{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $_ := set $anti $required (prepend (get $anti $required | default list) $rule) }}
{{- $_ := set $affinity "podAntiAffinity" $anti }}
{{- end }}
{{- with $affinity }}{{ toJson . }}{{ end }}
{{- end }}

{{/* Arguments: the chart's context, a component, and the user's constraints. */}}
{{- define "nokv.spreadConstraints" -}}
{{- $zoneKey := include "nokv.zoneKey" (first .) }}
{{- $selector := include "nokv.selector" (initial .) | fromYaml }}
{{- $constraints := list }}
{{- range last . }}
{{- $constraints = append $constraints (set (deepCopy .) "labelSelector" (.labelSelector | default $selector)) }}
{{- if eq .topologyKey $zoneKey }}{{ $zoneKey = "" }}{{ end }}
{{- end }}
{{- if $zoneKey }}
{{- /* A gateway stores nothing, so it may run in any zone that is left. */}}
{{- $rule := dict "whenUnsatisfiable" "ScheduleAnyway" }}
{{- if eq (index . 1) "node" }}{{ $rule = dict "whenUnsatisfiable" "DoNotSchedule" "minDomains" 3 }}{{ end }}
{{- $constraints = prepend $constraints (merge $rule (dict "topologyKey" $zoneKey "maxSkew" 1 "labelSelector" $selector)) }}
{{- end }}
{{- with $constraints }}{{ toJson . }}{{ end }}
{{- end }}
