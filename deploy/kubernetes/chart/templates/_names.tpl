{{/* Names and labels. Those that begin with `traefik.` are for values that name the templates of Traefik's chart. */}}

{{- define "pontoon.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{- define "pontoon.fullname" -}}
{{- $name := include "pontoon.name" . -}}
{{- $full := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) -}}
{{- /* Pods add a number, and have that as their host name. */ -}}
{{- default $full .Values.fullnameOverride | trunc 55 | trimSuffix "-" -}}
{{- end -}}

{{- define "pontoon.namespace" -}}
{{- default .Release.Namespace .Values.namespaceOverride -}}
{{- end -}}

{{- define "pontoon.instance" -}}
{{- default (printf "%s-%s" .Release.Name (include "pontoon.namespace" .)) .Values.instanceLabelOverride | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{- define "pontoon.selector" -}}
app: {{ include "pontoon.fullname" . }}
{{- end -}}

{{- define "pontoon.labels" -}}
{{- $own := dict
  "app" (include "pontoon.fullname" .)
  "app.kubernetes.io/name" (include "pontoon.name" .)
  "app.kubernetes.io/instance" (include "pontoon.instance" .)
  "app.kubernetes.io/managed-by" .Release.Service
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version) -}}
{{- merge $own (tpl (toYaml .Values.commonLabels) . | fromYaml) | toYaml -}}
{{- end -}}

{{/* The head of an object: `root`, and where it has them `suffix`, `name`, `labels`, `annotations`; `everywhere` has no namespace. */}}
{{- define "pontoon.metadata" -}}
name: {{ default (printf "%s%s" (include "pontoon.fullname" .root) (default "" .suffix)) .name | quote }}
{{- if not .everywhere }}
namespace: {{ default (include "pontoon.namespace" .root) .namespace | quote }}
{{- end }}
labels:
  {{- merge (deepCopy (default dict .labels)) (include "pontoon.labels" .root | fromYaml) | toYaml | nindent 2 }}
{{- with .annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Whether the installed release has this object. `helm template` sees none. */}}
{{- define "pontoon.isInRelease" -}}
{{- $name := printf "%s%s" (include "pontoon.fullname" .root) (default "" .suffix) -}}
{{- $object := lookup .version .kind (include "pontoon.namespace" .root) $name -}}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $object) .root.Release.Name }}yes{{ end -}}
{{- end -}}

{{- define "pontoon.serviceAccount" -}}
{{- default (include "pontoon.fullname" .) .Values.serviceAccount.name -}}
{{- end -}}

{{- define "pontoon.serviceName" -}}
{{- default (include "pontoon.fullname" .) (.Values.service).nameOverride -}}
{{- end -}}

{{/* Kubernetes restricts the name of a port more than Pontoon does that of an entry point. */}}
{{- define "pontoon.portName" -}}
{{- lower . | trunc 15 | trimAll "-" -}}
{{- end -}}

{{- define "pontoon.image" -}}
{{- with .Values.image -}}
{{- $name := list .registry (default "pontoon" .repository) | compact | join "/" -}}
{{- if .digest -}}{{ $name }}@{{ .digest }}{{- else -}}{{ $name }}:{{ default $.Chart.AppVersion .tag }}{{- end -}}
{{- end -}}
{{- end -}}

{{- define "traefik.name" -}}{{ include "pontoon.name" . }}{{- end -}}
{{- define "traefik.fullname" -}}{{ include "pontoon.fullname" . }}{{- end -}}
{{- define "traefik.namespace" -}}{{ include "pontoon.namespace" . }}{{- end -}}
{{- define "traefik.serviceAccountName" -}}{{ include "pontoon.serviceAccount" . }}{{- end -}}
