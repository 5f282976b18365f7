{{- with .Values.service }}
{{- $services := merge (dict "default" (omit . "additionalServices")) (default dict .additionalServices) }}
{{- range $name, $values := $services }}
{{- if kindIs "invalid" $values.enabled | ternary $.Values.service.enabled $values.enabled }}
{{- $full := eq $name "default" | ternary (include "pontoon.serviceName" $) (printf "%s-%s" (include "pontoon.fullname" $) $name) }}
{{- $service := dict "root" $ "service" $name "values" $values }}
{{- if (kindIs "invalid" $values.single | ternary $.Values.service.single $values.single) }}
{{- include "pontoon.service" (merge (dict "name" $full "protocols" (list "TCP" "UDP") "annotations" (merge (deepCopy (default dict $values.annotationsTCP)) (default dict $values.annotationsUDP))) $service) }}
{{- else }}
{{- include "pontoon.service" (merge (dict "name" $full "protocols" (list "TCP") "annotations" $values.annotationsTCP) $service) }}
{{- include "pontoon.service" (merge (dict "name" (printf "%s-udp" $full) "protocols" (list "UDP") "annotations" $values.annotationsUDP) $service) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
