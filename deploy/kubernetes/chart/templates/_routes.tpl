{{/*
Whether the chart makes the route `.name` of `ingressRoute`. A route without middlewares has no login, so `auto` makes one
only if the release has it already, and never on the nodes' own addresses.
*/}}
{{- define "pontoon.hasRoute" -}}
{{- $root := .root -}}
{{- $route := default dict (get (default dict $root.Values.ingressRoute) .name) -}}
{{- if and $route.enabled (or (ne (toString $route.enabled) "auto") $route.middlewares) -}}
yes
{{- else if and $route.enabled (not $root.Values.hostNetwork) ($root.Capabilities.APIVersions.Has "traefik.io/v1alpha1/IngressRoute") -}}
{{- include "pontoon.isInRelease" (dict "root" $root "version" "traefik.io/v1alpha1" "kind" "IngressRoute" "suffix" (printf "-%s" .name)) -}}
{{- end -}}
{{- end -}}
