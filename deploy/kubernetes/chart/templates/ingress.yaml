{{- with .Values.ingressClass }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  {{- $annotations := dict "ingressclass.kubernetes.io/is-default-class" (toString .isDefaultClass) }}
  {{- include "pontoon.metadata" (dict "root" $ "name" .name "everywhere" true "annotations" $annotations) | nindent 2 }}
spec:
  controller: traefik.io/ingress-controller
{{- end }}
{{- end }}
{{- $class := .Values.providers.kubernetesCRD.ingressClass }}
{{- range $name, $route := .Values.ingressRoute }}
{{- if and (include "pontoon.hasRoute" (dict "root" $ "name" $name)) (or (ne $name "dashboard") $.Values.api.dashboard) }}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata:
  {{- $annotations := deepCopy (default dict $route.annotations) }}
  {{- if $class }}{{ $annotations = merge $annotations (dict "kubernetes.io/ingress.class" $class) }}{{ end }}
  {{- include "pontoon.metadata" (dict "root" $ "suffix" (printf "-%s" $name) "labels" (tpl (toYaml $route.labels) $ | fromYaml) "annotations" $annotations) | nindent 2 }}
spec:
  entryPoints: {{ toJson $route.entryPoints }}
  routes:
    - match: {{ toJson $route.matchRule }}
      kind: Rule
      services:
        {{- toYaml $route.services | nindent 8 }}
      {{- with $route.middlewares }}
      middlewares:
        {{- toYaml . | nindent 8 }}
      {{- end }}
  {{- with $route.tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
{{- range $name, $options := .Values.tlsOptions }}
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "name" $name "labels" $options.labels) | nindent 2 }}
spec:
  {{- omit $options "labels" | toYaml | nindent 2 }}
{{- end }}
{{- range $name, $store := .Values.tlsStore }}
---
apiVersion: traefik.io/v1alpha1
kind: TLSStore
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "name" $name "labels" $store.labels) | nindent 2 }}
spec:
  {{- omit $store "labels" | toYaml | nindent 2 }}
{{- end }}
