{{/* Ends with the name of a value that would do something else than whoever wrote it expects. */}}
{{- define "pontoon.refuse" -}}
{{- $wrong := list -}}
{{- with .Values -}}
{{- if regexMatch "(^|/)traefik(-hub)?$" (toString .image.repository) -}}
{{- $wrong = append $wrong "image.repository: this chart runs Pontoon: set the Pontoon image in your registry (docs/INSTALL.md)" -}}
{{- else if regexMatch "^v?[23]\\." (toString .image.tag) -}}
{{- $wrong = append $wrong (printf "image.tag: `%s` is a release of Traefik: remove it" (toString .image.tag)) -}}
{{- end -}}
{{- $builtIn := $.Files.Get "files/built-in-plugins.txt" | trim | splitList "\n" -}}
{{- range $name, $plugin := .experimental.plugins -}}
{{- $module := regexReplaceAll "/v[0-9]{1,2}$" ($plugin.moduleName | toString | trim | lower | trimPrefix "github.com/") "" -}}
{{- if not (or $plugin.hash (and (has $module $builtIn) (not $plugin.source))) -}}
{{- $wrong = append $wrong (printf "experimental.plugins: plugins are not loaded without their `hash`, which %s lacks; only built-in and WebAssembly plugins are supported (docs/guides/PLUGINS.md)" $name) -}}
{{- end -}}
{{- end -}}
{{- if .experimental.localPlugins -}}
{{- $wrong = append $wrong "experimental.localPlugins: mount the .wasm file with `volumes`, and set it as the `source` of an entry of experimental.plugins; a built-in plugin needs only its `moduleName` there" -}}
{{- end -}}
{{- $hub := dict "hub.token" (.hub).token "hub.enabled" (.hub).enabled -}}
{{- range $name, $provider := omit .providers "precedence" }}{{ $_ := set $hub (printf "providers.%s.modsec.enabled" $name) (($provider).modsec).enabled }}{{ end -}}
{{- range $name, $port := .ports }}{{ $_ := set $hub (printf "ports.%s.uplink" $name) ($port).uplink }}{{ end -}}
{{- range $name, $isSet := $hub }}{{ if $isSet }}{{ $wrong = append $wrong (printf "%s: Traefik Hub is not supported" $name) }}{{ end }}{{ end -}}
{{- if eq (toString (.gateway).defaultScope) "All" -}}
{{- $wrong = append $wrong "gateway.defaultScope: default gateways are not supported: name the gateway in the `parentRefs` of each route" -}}
{{- end -}}
{{- if .rbac.secretResourceNames -}}
{{- $wrong = append $wrong "rbac.secretResourceNames: Pontoon lists secrets, which a permission for individual names does not allow: use `rbac.namespaced`" -}}
{{- end -}}
{{- if and .rbac.namespaced .providers.kubernetesGateway.enabled -}}
{{- $wrong = append $wrong "rbac.namespaced: the Gateway API has cluster-scoped objects: disable either this or `providers.kubernetesGateway`" -}}
{{- end -}}
{{- if and (include "pontoon.isCluster" $) (or .persistence.existingClaim .persistence.volumeName) (or .autoscaling.enabled (gt (include "pontoon.peersMin" $ | int) 1)) -}}
{{- $wrong = append $wrong "persistence.existingClaim, volumeName: each peer needs its own volume: remove them, or set `deployment.replicas: 1`" -}}
{{- end -}}
{{- with .metrics.prometheus -}}
{{- if not (index $.Values.ports .entryPoint) }}{{ $wrong = append $wrong (printf "metrics.prometheus.entryPoint: there is no `%s` among `ports`" .entryPoint) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- with $wrong }}{{ fail (printf "\n\n%s\n" (join "\n" .)) }}{{ end -}}
{{- end -}}
