{{- if and .Values.deployment.enabled (include "pontoon.isCluster" .) }}
# Peer discovery, which includes peers that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  {{- include "pontoon.metadata" (dict "root" . "suffix" "-peers") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "pontoon.selector" . | nindent 4 }}
  ports:
    - {name: peers, port: 7300, protocol: TCP}
{{- if not .Values.cluster.existingSecret }}
{{- $name := printf "%s-cluster" (include "pontoon.fullname" .) }}
{{- $there := default dict (lookup "v1" "Secret" (include "pontoon.namespace" .) $name).data }}
---
# Generated once, and kept on uninstall: it is needed to decrypt the peers' volumes.
apiVersion: v1
kind: Secret
metadata:
  {{- include "pontoon.metadata" (dict "root" . "suffix" "-cluster" "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
type: Opaque
data:
  secret: {{ default (randAlphaNum 64 | b64enc) $there.secret }}
{{- end }}
{{- end }}
{{- with .Values.podDisruptionBudget }}
{{- if .enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "pontoon.metadata" (dict "root" $) | nindent 2 }}
spec:
  {{- if kindIs "invalid" .minAvailable }}
  # With two of three peers the cluster still accepts changes.
  maxUnavailable: {{ kindIs "invalid" .maxUnavailable | ternary 1 .maxUnavailable }}
  {{- else }}
  minAvailable: {{ .minAvailable }}
  {{- end }}
  selector:
    matchLabels: {{- include "pontoon.selector" $ | nindent 6 }}
{{- end }}
{{- end }}
{{- with .Values.autoscaling }}
{{- if and .enabled (include "pontoon.isCluster" $) }}
{{- $target := default dict .scaleTargetRef }}
{{- if eq (default "Deployment" $target.kind) "Deployment" }}
{{- $target = dict "apiVersion" "apps/v1" "kind" "StatefulSet" "name" (include "pontoon.fullname" $) }}
{{- end }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "pontoon.metadata" (dict "root" $) | nindent 2 }}
spec:
  scaleTargetRef:
    {{- tpl (toYaml $target) $ | nindent 4 }}
  minReplicas: {{ include "pontoon.peersMin" $ }}
  maxReplicas: {{ required "autoscaling.maxReplicas is missing" .maxReplicas }}
  {{- with .metrics }}
  metrics:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .behavior }}
  behavior:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
