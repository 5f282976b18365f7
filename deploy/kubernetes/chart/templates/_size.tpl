{{/* How many peers there are, and whether they are a cluster. */}}

{{- define "pontoon.isCluster" -}}
{{- if ne .Values.deployment.kind "DaemonSet" -}}yes{{- end -}}
{{- end -}}

{{/* Fewest peers: as many as a new cluster waits for, but for more than three. */}}
{{- define "pontoon.peersMin" -}}
{{- with .Values -}}
{{- if .autoscaling.enabled -}}
{{- int (default (min 3 (default 3 .autoscaling.maxReplicas)) .autoscaling.minReplicas) -}}
{{- else -}}
{{- kindIs "invalid" .deployment.replicas | ternary 3 .deployment.replicas | int -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* With which peers a new cluster forms. Later ones join, so that scaling changes no pod that runs. */}}
{{- define "pontoon.founders" -}}
{{- $count := include "pontoon.peersMin" . | int -}}
{{- $full := include "pontoon.fullname" . -}}
{{- range $number := until (ternary 3 (min 3 $count | int) (eq $count 0)) }}
{{ $full }}-{{ $number }}: {{ $full }}-{{ $number }}.{{ $full }}-peers:7300
{{- end -}}
{{- end -}}

{{/* A store holds some hundred megabytes: sizes that are meant for one file of certificates are raised. */}}
{{- define "pontoon.storage" -}}
{{- $size := toString .Values.persistence.size -}}
{{- if and (regexMatch "^[0-9]+(Mi|M)$" $size) (lt (regexFind "^[0-9]+" $size | int) 1000) -}}1Gi{{- else -}}{{ $size }}{{- end -}}
{{- end -}}

{{/*
Whether the chart makes one claim for all pods of a DaemonSet. Only one node can attach the default volume,
so `auto` makes one only if the values choose a volume, or the release has the claim already.
*/}}
{{- define "pontoon.hasSharedClaim" -}}
{{- with .Values.persistence -}}
{{- if and .enabled (not .existingClaim) (not (include "pontoon.isCluster" $)) -}}
{{- if or (ne (toString .enabled) "auto") .storageClass .volumeName (ne .accessMode "ReadWriteOnce") -}}
yes
{{- else -}}
{{- include "pontoon.isInRelease" (dict "root" $ "version" "v1" "kind" "PersistentVolumeClaim") -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
