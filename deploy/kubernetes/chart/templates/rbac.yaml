{{- /* The rights are those of files/rbac.yaml; here they get the names of this release, and the namespaces that are to be seen. */}}
{{- $account := include "pontoon.serviceAccount" . }}
{{- $full := include "pontoon.fullname" . }}
{{- $own := include "pontoon.namespace" . }}
{{- $subject := dict "kind" "ServiceAccount" "name" $account "namespace" $own }}
{{- $namespaces := list $own }}
{{- range include "pontoon.kubernetesProviders" . | fromJson }}{{ if .enabled }}{{ $namespaces = concat $namespaces (default list .namespaces) | uniq }}{{ end }}{{ end }}
{{- range $text := splitList "\n---\n" (.Files.Get "files/rbac.yaml") }}
{{- $object := fromYaml $text }}
{{- $suffix := trimPrefix "pontoon" $object.metadata.name }}
{{- if eq $object.kind "ServiceAccount" }}
{{- if not $.Values.serviceAccount.name }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "annotations" $.Values.serviceAccountAnnotations) | nindent 2 }}
{{- end }}
{{- else if and $.Values.rbac.enabled (not (and $.Values.rbac.namespaced (eq $suffix "-cluster"))) }}
{{- $rules := list }}
{{- range $object.rules }}
{{- if .resourceNames }}{{ $_ := set . "resourceNames" (list $full) }}{{ end }}
{{- $rules = append $rules . }}
{{- end }}
{{- if and (eq $object.kind "ClusterRole") (eq $suffix "") $.Values.providers.kubernetesGateway.enabled }}
{{- /* Services that gateways get for themselves. */}}
{{- $make := list "create" "patch" "delete" }}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "services") "verbs" $make) }}
{{- $rules = append $rules (dict "apiGroups" (list "discovery.k8s.io") "resources" (list "endpointslices") "verbs" $make) }}
{{- end }}
{{- $isBinding := eq $object.kind "ClusterRoleBinding" }}
{{- /* Objects that stand in no namespace have names that are theirs alone in the whole cluster. */}}
{{- $everywhere := eq $own $full | ternary $full (printf "%s-%s" $full $own) }}
{{- range $namespace := $.Values.rbac.namespaced | ternary $namespaces (list "") }}
{{- $name := printf "%s%s" (empty $namespace | ternary $everywhere $full) $suffix }}
{{- $labels := dict }}
{{- if not $isBinding }}
{{- range $.Values.rbac.aggregateTo }}{{ $_ := set $labels (printf "rbac.authorization.k8s.io/aggregate-to-%s" .) "true" }}{{ end }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ empty $namespace | ternary $object.kind (trimPrefix "Cluster" $object.kind) }}
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "name" $name "labels" $labels "namespace" $namespace "everywhere" (empty $namespace)) | nindent 2 }}
{{- if $isBinding }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ empty $namespace | ternary "ClusterRole" "Role" }}
  name: {{ $name }}
subjects:
  - {{ toJson $subject }}
{{- else }}
rules:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
