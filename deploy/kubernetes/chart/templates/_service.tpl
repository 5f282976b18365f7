{{/* Whether a port is in the service `service`: `expose` says so for each by its name, or for `default` alone. */}}
{{- define "pontoon.isExposed" -}}
{{- $expose := .port.expose -}}
{{- if kindIs "map" $expose }}{{ if get $expose .service }}yes{{ end }}{{ else if and $expose (eq .service "default") }}yes{{ end -}}
{{- end -}}

{{/* The ports of a service for a protocol, or for both: `root`, `service`, `protocols`. */}}
{{- define "pontoon.servicePorts" -}}
{{- $all := . -}}
{{- range $name, $port := .root.Values.ports -}}
{{- if $port -}}
{{- if include "pontoon.isExposed" (dict "port" $port "service" $all.service) -}}
{{- $common := dict "port" (default $port.port $port.exposedPort) -}}
{{- with $port.nodePort }}{{ $_ := set $common "nodePort" . }}{{ end -}}
{{- $protocol := default "TCP" $port.protocol | upper -}}
{{- if has $protocol $all.protocols -}}
{{- $target := default $name $port.targetPort -}}
{{- if kindIs "string" $target }}{{ $target = include "pontoon.portName" $target }}{{ end -}}
{{- $own := merge (dict "name" (include "pontoon.portName" $name) "protocol" $protocol "targetPort" $target) $common -}}
{{- with $port.appProtocol }}{{ $_ := set $own "appProtocol" . }}{{ end }}
- {{ toJson $own }}
{{- end -}}
{{- if and (default dict $port.http3).enabled (has "UDP" $all.protocols) -}}
{{- $http3 := printf "%s-http3" $name | include "pontoon.portName" }}
- {{ merge (dict "name" $http3 "protocol" "UDP" "targetPort" $http3 "port" (default $common.port $port.http3.advertisedPort)) $common | toJson }}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A service: `root`, `service` (its name among the values), `name`, `values`, `protocols`, `annotations`. */}}
{{- define "pontoon.service" -}}
{{- $ports := include "pontoon.servicePorts" . -}}
{{- $root := .root -}}
{{- $spec := include "pontoon.serviceSpec" .values | fromJson -}}
{{- if $ports }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "pontoon.metadata" (dict "root" .root "name" .name "labels" .values.labels "annotations" (merge (deepCopy (default dict .annotations)) (default dict .values.annotations))) | nindent 2 }}
spec:
  type: {{ $spec.type }}
  {{- if eq $spec.type "LoadBalancer" }}{{ $spec = merge $spec (dict "externalTrafficPolicy" "Local") }}{{ end }}
  {{- with omit $spec "type" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  selector: {{- include "pontoon.selector" $root | nindent 4 }}
  ports:
    {{- $ports | fromYamlArray | toYaml | nindent 4 }}
{{- end }}
{{- end -}}
