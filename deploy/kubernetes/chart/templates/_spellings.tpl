{{/*
Values that Traefik's chart has renamed, merged into their current layout, as JSON.
The defaults stay at the older keys, so that `null` there and `--reuse-values` keep their meaning. They never override a current key.
*/}}

{{- define "pontoon.log" -}}
{{- merge (deepCopy (default dict .Values.log)) (deepCopy (default dict (.Values.logs).general)) | toJson -}}
{{- end -}}

{{- define "pontoon.accessLog" -}}
{{- $older := deepCopy (default dict (.Values.logs).access) -}}
{{- $current := deepCopy (default dict .Values.accessLog) -}}
{{- $fields := default dict ($older.fields).general -}}
{{- $headers := default dict ($older.fields).headers -}}
{{- /* The older key is in lower case, so `merge` would keep both. */ -}}
{{- if ($current.fields).defaultMode }}{{ $fields = omit $fields "defaultmode" }}{{ end -}}
{{- if (($current.fields).headers).defaultMode }}{{ $headers = omit $headers "defaultmode" }}{{ end -}}
{{- /* Times are local only without this field. */ -}}
{{- if $current.timezone }}{{ $fields = merge $fields (dict "names" (dict "StartUTC" "drop")) }}{{ end -}}
{{- merge $current (set $older "fields" (set $fields "headers" $headers)) | toJson -}}
{{- end -}}

{{/* `http.tls` of a port. */}}
{{- define "pontoon.tls" -}}
{{- $spellings := list (default dict .tls) (default dict (.http).tls) -}}
{{- $tls := dict -}}
{{- range $spellings }}{{ $tls = merge $tls (deepCopy .) }}{{ end -}}
{{- /* `merge` treats `false` as unset. */ -}}
{{- range $spellings }}{{ if eq (toJson .enabled) "false" }}{{ $_ := set $tls "enabled" false }}{{ end }}{{ end -}}
{{- toJson $tls -}}
{{- end -}}

{{/* `spec` of a service. It is a load balancer only if neither spelling names another type. */}}
{{- define "pontoon.serviceSpec" -}}
{{- $spec := deepCopy (default dict .spec) -}}
{{- $types := compact (list .type $spec.type) -}}
{{- $_ := set $spec "type" (concat (without $types "LoadBalancer") $types (list "ClusterIP") | first) -}}
{{- range $name := list "loadBalancerSourceRanges" "externalIPs" "ipFamilies" "ipFamilyPolicy" "loadBalancerClass" "externalTrafficPolicy" "internalTrafficPolicy" -}}
{{- with get $ $name }}{{ $_ := set $spec $name . }}{{ end -}}
{{- end -}}
{{- toJson $spec -}}
{{- end -}}

{{/* The providers that read the Kubernetes API, by name. Each has its `namespaces`. */}}
{{- define "pontoon.kubernetesProviders" -}}
{{- $providers := deepCopy .Values.providers -}}
{{- $nginx := default dict $providers.kubernetesIngressNGINX -}}
{{- $entryPoints := dict -}}
{{- range $option, $port := dict "httpEntryPoint" "web" "httpsEntryPoint" "websecure" -}}
{{- if and $nginx.enabled (get $.Values.ports $port) (not (hasKey $nginx $option)) }}{{ $_ := set $entryPoints $option $port }}{{ end -}}
{{- end -}}
{{- $nginx = merge $nginx (default dict $providers.kubernetesIngressNginx) $entryPoints -}}
{{- with $nginx.watchNamespace }}{{ $_ := set $nginx "namespaces" (list .) }}{{ end -}}
{{- with $nginx.namespaceSelector }}{{ $_ := set $nginx "watchNamespaceSelector" . }}{{ end -}}
{{- /* Traefik's values have 0 for "not set", but `ipv6Subnet=0` would be a prefix length. */ -}}
{{- range $name, $value := $nginx.ipAllowListStrategy }}{{ if not $value }}{{ $_ := unset $nginx.ipAllowListStrategy $name }}{{ end }}{{ end -}}
{{- set (omit $providers "file" "precedence" "kubernetesIngressNGINX") "kubernetesIngressNginx" (omit $nginx "namespaceSelector") | toJson -}}
{{- end -}}
