{{/* The program's flags, as items of a list in YAML. */}}

{{- define "pontoon.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* A value and all that is in it: `path`, `value`. What says nothing is left out; with `bare`, `{}` switches on. */}}
{{- define "pontoon.flags" -}}
{{- $path := .path -}}
{{- $bare := .bare -}}
{{- $value := .value -}}
{{- if kindIs "map" $value -}}
{{- if and $bare (not $value) }}
- {{ printf "--%s=true" $path | toJson }}
{{- end -}}
{{- range $name, $inner := $value -}}
{{- include "pontoon.flags" (dict "path" (printf "%s.%s" $path $name) "value" $inner "bare" $bare) -}}
{{- end -}}
{{- else if kindIs "slice" $value -}}
{{- $texts := list -}}
{{- range $number, $inner := $value -}}
{{- if kindIs "map" $inner -}}
{{- include "pontoon.flags" (dict "path" (printf "%s[%d]" $path $number) "value" $inner "bare" $bare) -}}
{{- else -}}
{{- $texts = append $texts (include "pontoon.text" $inner) -}}
{{- end -}}
{{- end -}}
{{- with $texts }}
- {{ printf "--%s=%s" $path (join "," .) | toJson }}
{{- end -}}
{{- else if not (or (kindIs "invalid" $value) (eq (include "pontoon.text" $value) "")) }}
- {{ printf "--%s=%s" $path (include "pontoon.text" $value) | toJson }}
{{- end -}}
{{- end -}}

{{/* A part with `enabled`: it, and its other values. */}}
{{- define "pontoon.part" -}}
{{- if (default dict .value).enabled }}
- {{ printf "--%s=true" .path | toJson }}
{{- include "pontoon.flags" (dict "path" .path "value" (omit .value "enabled")) -}}
{{- end -}}
{{- end -}}

{{/* `otlp` of logs, metrics and traces: the ways to the collector have an `enabled` of their own. */}}
{{- define "pontoon.otlp" -}}
{{- $path := .path -}}
{{- with .value -}}
{{- if .enabled }}
- {{ printf "--%s=true" $path | toJson }}
{{- include "pontoon.flags" (dict "path" $path "value" (omit . "enabled" "http" "grpc")) -}}
{{- include "pontoon.part" (dict "path" (printf "%s.http" $path) "value" .http) -}}
{{- include "pontoon.part" (dict "path" (printf "%s.grpc" $path) "value" .grpc) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* An entry point: `root`, `name`, `port`. */}}
{{- define "pontoon.entryPoint" -}}
{{- $path := printf "entryPoints.%s" .name -}}
{{- $root := .root -}}
{{- with .port -}}
{{- $host := and $root.Values.hostNetwork .hostIP | default "" -}}
{{- if contains ":" $host }}{{ $host = printf "[%s]" $host }}{{ end }}
- {{ printf "--%s.address=%s:%d%s" $path $host (int .port) (eq (upper (default "TCP" .protocol)) "UDP" | ternary "/udp" "") | toJson }}
{{- $ours := list "port" "containerPort" "hostPort" "hostIP" "expose" "exposedPort" "targetPort" "nodePort" "protocol" "appProtocol" "uplink" -}}
{{- $rest := omit (deepCopy .) "redirectTo" "redirections" "tls" "middlewares" "http3" "http" -}}
{{- range $ours }}{{ $_ := unset $rest . }}{{ end -}}
{{- include "pontoon.flags" (dict "path" $path "value" $rest) -}}
{{- $http := deepCopy (default dict .http) -}}
{{- with (.redirections).entryPoint }}{{ $_ := set $http "redirections" (dict "entryPoint" (deepCopy .)) }}{{ end -}}
{{- with .redirectTo -}}
{{- $to := dict "to" . -}}
{{- if kindIs "map" . }}{{ $to = omit (mergeOverwrite (dict "to" .port) .) "port" }}{{ end -}}
{{- $_ := set $http "redirections" (dict "entryPoint" (mergeOverwrite (dict "scheme" "https" "permanent" true) $to)) -}}
{{- end -}}
{{- with (default dict $http.redirections).entryPoint -}}
{{- /* Clients know the port of the service. */ -}}
{{- with index $root.Values.ports (default "" .to) }}{{ $_ := set $http.redirections.entryPoint "to" (printf ":%d" (int (default .port .exposedPort))) }}{{ end -}}
{{- end -}}
{{- with .middlewares }}{{ $_ := set $http "middlewares" . }}{{ end -}}
{{- $tls := include "pontoon.tls" . | fromJson -}}
{{- include "pontoon.flags" (dict "path" (printf "%s.http" $path) "value" (omit $http "tls")) -}}
{{- include "pontoon.part" (dict "path" (printf "%s.http.tls" $path) "value" $tls) -}}
{{- with .http3 -}}
{{- $port := dict "advertisedPort" (default $.port.port $.port.exposedPort) -}}
{{- include "pontoon.part" (dict "path" (printf "%s.http3" $path) "value" (merge (pick . "enabled" "advertisedPort" | toJson | fromJson) $port)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "pontoon.providers" -}}
{{- $root := . -}}
{{- $own := include "pontoon.namespace" . -}}
{{- $service := printf "%s/%s" $own (include "pontoon.serviceName" .) -}}
{{- include "pontoon.flags" (dict "path" "providers.precedence" "value" .Values.providers.precedence) -}}
{{- range $name, $provider := include "pontoon.kubernetesProviders" . | fromJson -}}
{{- if $provider.enabled -}}
{{- $options := omit (deepCopy $provider) "publishedService" "publishService" "statusAddress" -}}
{{- if $root.Values.rbac.namespaced -}}
{{- $_ := set $options "namespaces" (concat (list $own) (default list $options.namespaces) | uniq) -}}
{{- if has $name (list "kubernetesCRD" "kubernetesIngress") }}{{ $_ := set $options "disableClusterScopeResources" true }}{{ end -}}
{{- end -}}
{{- with $provider.publishedService -}}
{{- if and .enabled (or .pathOverride $root.Values.service.enabled) -}}
{{- $_ := set $options "ingressEndpoint" (merge (dict "publishedService" (default $service .pathOverride)) (default dict $options.ingressEndpoint)) -}}
{{- end -}}
{{- end -}}
{{- with $provider.publishService }}{{ if .enabled }}{{ $_ := set $options "publishService" (default $service .pathOverride) }}{{ end }}{{ end -}}
{{- with $provider.statusAddress -}}
{{- $address := omit . "service" -}}
{{- if and .service.enabled (not .ip) (not .hostname) (or .service.name $root.Values.service.enabled) -}}
{{- $_ := set $address "service" (dict "name" (default (include "pontoon.serviceName" $root) .service.name) "namespace" (default $own .service.namespace)) -}}
{{- end -}}
{{- $_ := set $options "statusAddress" $address -}}
{{- end -}}
{{- if eq $name "kubernetesIngressNginx" -}}
{{- $_ := set $options "watchNamespace" (default $options.namespaces $provider.namespaces) -}}
{{- $options = omit $options "namespaces" "modsec" -}}
{{- end -}}
{{- include "pontoon.part" (dict "path" (printf "providers.%s" $name) "value" $options) -}}
{{- end -}}
{{- end -}}
{{- with .Values.providers.file -}}
{{- if .enabled }}
- --providers.file.directory=/etc/pontoon/dynamic
- --providers.file.watch={{ .watch }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "pontoon.observability" -}}
{{- with include "pontoon.log" . | fromJson -}}
{{- include "pontoon.flags" (dict "path" "log" "value" (omit . "otlp" "noColor")) -}}
{{- if .noColor }}{{ include "pontoon.flags" (dict "path" "log.noColor" "value" true) }}{{ end -}}
{{- include "pontoon.otlp" (dict "path" "log.otlp" "value" .otlp) -}}
{{- end -}}
{{- with include "pontoon.accessLog" . | fromJson -}}
{{- if .enabled }}
- --accessLog=true
{{- include "pontoon.flags" (dict "path" "accessLog" "value" (omit . "enabled" "otlp" "timezone")) -}}
{{- include "pontoon.otlp" (dict "path" "accessLog.otlp" "value" .otlp) -}}
{{- end -}}
{{- end -}}
{{- with .Values.metrics -}}
{{- if .addInternals }}{{ include "pontoon.flags" (dict "path" "metrics.addInternals" "value" true) }}{{ end -}}
{{- with .prometheus }}
- --metrics.prometheus=true
{{- include "pontoon.flags" (dict "path" "metrics.prometheus" "value" (omit . "service" "disableAPICheck" "serviceMonitor" "prometheusRule" "dashboard")) -}}
{{- end -}}
{{- include "pontoon.otlp" (dict "path" "metrics.otlp" "value" .otlp) -}}
{{- range $name, $sink := omit . "addInternals" "prometheus" "otlp" -}}
{{- include "pontoon.flags" (dict "path" (printf "metrics.%s" $name) "value" $sink "bare" true) -}}
{{- end -}}
{{- end -}}
{{- with .Values.tracing -}}
{{- if .otlp.enabled -}}
{{- include "pontoon.flags" (dict "path" "tracing" "value" (omit . "otlp")) -}}
{{- include "pontoon.otlp" (dict "path" "tracing.otlp" "value" .otlp) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "pontoon.clusterFlags" -}}
{{- $full := include "pontoon.fullname" . }}
- --cluster.name=$(POD_NAME)
- --cluster.advertise=$(POD_NAME).{{ $full }}-peers:7300
- --cluster.dataDir={{ .Values.persistence.path }}
- --cluster.secretFile=/run/secrets/pontoon/secret
- --cluster.statefulSet={{ include "pontoon.namespace" . }}/{{ $full }}
{{- include "pontoon.flags" (dict "path" "cluster.initialPeers" "value" (include "pontoon.founders" . | fromYaml)) -}}
{{- include "pontoon.flags" (dict "path" "cluster" "value" .Values.cluster.options) -}}
{{- end -}}

{{- define "pontoon.arguments" -}}
{{- range $name, $port := .Values.ports -}}
{{- if $port }}{{ include "pontoon.entryPoint" (dict "root" $ "name" $name "port" $port) }}{{ end -}}
{{- end }}
- --ping=true
{{- with .Values.api -}}
{{- include "pontoon.flags" (dict "path" "api" "value" .) -}}
{{- end -}}
{{- include "pontoon.providers" . -}}
{{- range $name, $resolver := .Values.certificatesResolvers -}}
{{- include "pontoon.flags" (dict "path" (printf "certificatesResolvers.%s" $name) "value" $resolver "bare" true) -}}
{{- end -}}
{{- include "pontoon.observability" . -}}
{{- include "pontoon.part" (dict "path" "ocsp" "value" .Values.ocsp) -}}
{{- include "pontoon.flags" (dict "path" "core" "value" .Values.core) -}}
{{- with .Values.global }}{{ if .notAppendXForwardedFor }}{{ include "pontoon.flags" (dict "path" "global.notAppendXForwardedFor" "value" true) }}{{ end }}{{ end -}}
{{- with .Values.experimental -}}
{{- include "pontoon.flags" (dict "path" "experimental.plugins" "value" .plugins) -}}
{{- if .abortOnPluginFailure }}{{ include "pontoon.flags" (dict "path" "experimental.abortOnPluginFailure" "value" true) }}{{ end -}}
{{- if .otlpLogs }}{{ include "pontoon.flags" (dict "path" "experimental.otlpLogs" "value" true) }}{{ end -}}
{{- if or .knative $.Values.providers.knative.enabled }}{{ include "pontoon.flags" (dict "path" "experimental.knative" "value" true) }}{{ end -}}
{{- end -}}
{{- if include "pontoon.isCluster" . }}{{ include "pontoon.clusterFlags" . }}{{ end -}}
{{- range concat .Values.globalArguments .Values.additionalArguments }}
- {{ toJson . }}
{{- end -}}
{{- end -}}
