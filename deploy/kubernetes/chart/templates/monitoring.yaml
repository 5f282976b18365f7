{{- with .Values.metrics.prometheus }}
{{- $service := printf "%s-metrics" (include "pontoon.fullname" $) }}
{{- $monitor := .serviceMonitor }}
{{- $job := $monitor.jobLabel | empty | ternary (include "pontoon.name" $) $service }}
{{- if or .service.enabled $monitor.enabled }}
apiVersion: v1
kind: Service
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "name" $service "labels" .service.labels "annotations" .service.annotations) | nindent 2 }}
spec:
  clusterIP: None
  # Peers that are not ready are scraped, too.
  publishNotReadyAddresses: true
  selector: {{- include "pontoon.selector" $ | nindent 4 }}
  ports:
    - {name: metrics, port: {{ (index $.Values.ports .entryPoint).port }}, protocol: TCP, targetPort: {{ include "pontoon.portName" .entryPoint }}}
{{- end }}
{{- range $name, $part := dict "ServiceMonitor" $monitor "PrometheusRule" .prometheusRule }}
{{- if $part.enabled }}
{{- if not (or $.Values.metrics.prometheus.disableAPICheck ($.Capabilities.APIVersions.Has (printf "%s/%s" $part.apiVersion $name))) }}
{{- fail (printf "metrics.prometheus: the cluster has no %s of %s: install the Prometheus Operator first, or set `disableAPICheck: true`" $name $part.apiVersion) }}
{{- end }}
{{- end }}
{{- end }}
{{- with $monitor }}
{{- if .enabled }}
---
apiVersion: {{ .apiVersion }}
kind: ServiceMonitor
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "namespace" .namespace "labels" .additionalLabels) | nindent 2 }}
spec:
  jobLabel: {{ default "app.kubernetes.io/name" .jobLabel }}
  selector:
    matchLabels: {{- include "pontoon.selector" $ | nindent 6 }}
  namespaceSelector:
    {{- default (dict "matchNames" (list (include "pontoon.namespace" $))) .namespaceSelector | toYaml | nindent 4 }}
  endpoints:
    - port: metrics
      path: /metrics
      {{- range $name := list "interval" "scrapeTimeout" "honorLabels" "honorTimestamps" "enableHttp2" "followRedirects" "relabelings" "metricRelabelings" }}
      {{- $value := get $monitor $name }}
      {{- if or $value (kindIs "bool" $value) }}
      {{ $name }}:
        {{- toYaml $value | nindent 8 }}
      {{- end }}
      {{- end }}
{{- end }}
{{- end }}
{{- with .prometheusRule }}
{{- if .enabled }}
---
apiVersion: {{ .apiVersion }}
kind: PrometheusRule
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "namespace" .namespace "labels" .additionalLabels) | nindent 2 }}
spec:
  {{- if .rules }}
  groups:
    - name: {{ include "pontoon.fullname" $ }}
      rules:
        {{- toYaml .rules | nindent 8 }}
  {{- else }}
  {{- $.Files.Get "files/alerts.yaml" | replace "job=\"pontoon\"" (printf "job=%q" $job) | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
{{- with .dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "suffix" "-dashboard" "namespace" .namespace "labels" .labels "annotations" .annotations) | nindent 2 }}
data:
  pontoon.json: {{ $.Files.Get "files/dashboard.json" | toJson }}
{{- end }}
{{- end }}
{{- end }}
