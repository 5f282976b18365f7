{{/* Ends with the name of a value that would do something else than whoever wrote it expects. */}}
{{- define "pontoon.refuse" -}}
{{- $wrong := list -}}
{{- with .Values -}}
{{- if regexMatch "(^|/)traefik(-hub)?$" .image.repository -}}
{{- $wrong = append $wrong "image.repository: this chart runs Pontoon: name the image of your registry (docs/INSTALL.md)" -}}
{{- else if regexMatch "^v?[23]\\." (toString .image.tag) -}}
{{- $wrong = append $wrong (printf "image.tag: `%s` is a release of Traefik: leave it out" (toString .image.tag)) -}}
{{- end -}}
{{- range $name, $plugin := .experimental.plugins -}}
{{- if not $plugin.hash }}{{ $wrong = append $wrong (printf "experimental.plugins: plugins are not loaded without their `hash`, which %s lacks; and only those in WebAssembly run" $name) }}{{ end -}}
{{- end -}}
{{- if .experimental.localPlugins -}}
{{- $wrong = append $wrong "experimental.localPlugins: mount the .wasm by `volumes`, and name it as `source` of an entry of experimental.plugins" -}}
{{- end -}}
{{- if .hub.token }}{{ $wrong = append $wrong "hub.token: Traefik Hub is not supported" }}{{ end -}}
{{- if .rbac.secretResourceNames -}}
{{- $wrong = append $wrong "rbac.secretResourceNames: secrets are listed, which no right to single ones allows: use `rbac.namespaced`" -}}
{{- end -}}
{{- if and .rbac.namespaced .providers.kubernetesGateway.enabled -}}
{{- $wrong = append $wrong "rbac.namespaced: the Gateway API has objects that stand in no namespace: leave one of the two out" -}}
{{- end -}}
{{- if and (include "pontoon.isCluster" $) (or .persistence.existingClaim .persistence.volumeName) (or .autoscaling.enabled (gt (include "pontoon.peersMin" $ | int) 1)) -}}
{{- $wrong = append $wrong "persistence.existingClaim, volumeName: each peer has a disk of its own: leave them out, or set `deployment.replicas: 1`" -}}
{{- end -}}
{{- with .metrics.prometheus -}}
{{- if not (index $.Values.ports .entryPoint) }}{{ $wrong = append $wrong (printf "metrics.prometheus.entryPoint: there is no `%s` among `ports`" .entryPoint) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- with $wrong }}{{ fail (printf "\n\n%s\n" (join "\n" .)) }}{{ end -}}
{{- end -}}
