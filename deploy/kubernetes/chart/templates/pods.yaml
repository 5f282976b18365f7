{{- include "pontoon.refuse" . -}}
{{- with .Values.deployment }}
{{- if .enabled }}
apiVersion: apps/v1
kind: {{ include "pontoon.isCluster" $ | empty | ternary "DaemonSet" "StatefulSet" }}
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "labels" .labels "annotations" .annotations) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "pontoon.selector" $ | nindent 6 }}
  {{- if not (kindIs "invalid" .revisionHistoryLimit) }}
  revisionHistoryLimit: {{ .revisionHistoryLimit }}
  {{- end }}
  minReadySeconds: {{ .minReadySeconds }}
  updateStrategy:
    type: {{ $.Values.updateStrategy.type }}
    {{- if not (include "pontoon.isCluster" $) }}
    {{- with $.Values.updateStrategy.rollingUpdate }}
    rollingUpdate:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- end }}
  {{- if include "pontoon.isCluster" $ }}
  serviceName: {{ include "pontoon.fullname" $ }}-peers
  {{- if not $.Values.autoscaling.enabled }}
  replicas: {{ include "pontoon.peersMin" $ }}
  {{- end }}
  # In parallel: a new cluster forms only when all initial peers are running.
  podManagementPolicy: Parallel
  {{- with $.Values.persistence }}
  {{- if and .enabled (not .existingClaim) }}
  # A peer that has left the cluster must not come back with its old store.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
  volumeClaimTemplates:
    - metadata:
        name: {{ .name }}
        {{- with .annotations }}
        annotations:
          {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: [{{ .accessMode }}]
        {{- with .storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        {{- with .volumeName }}
        volumeName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "pontoon.storage" $ }}
  {{- end }}
  {{- end }}
  {{- end }}
  template:
    {{- include "pontoon.pod" $ | nindent 4 }}
{{- end }}
{{- end }}
{{- if include "pontoon.hasSharedClaim" . }}
{{- with .Values.persistence }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "pontoon.metadata" (dict "root" $ "annotations" (merge (deepCopy .annotations) (dict "helm.sh/resource-policy" "keep"))) | nindent 2 }}
spec:
  accessModes: [{{ .accessMode }}]
  {{- with .storageClass }}
  storageClassName: {{ eq . "-" | ternary "" . | quote }}
  {{- end }}
  {{- with .volumeName }}
  volumeName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .size }}
{{- end }}
{{- end }}
