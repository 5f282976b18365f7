{{/* What the pods of a StatefulSet and of a DaemonSet have alike. */}}

{{- define "pontoon.probe" -}}
{{- $deployment := .root.Values.deployment -}}
httpGet:
  path: {{ .path }}
  port: {{ default (.root.Values.ports.traefik).port $deployment.healthchecksPort | required "deployment.healthchecksPort: set it, or keep `ports.traefik`" }}
  {{- with $deployment.healthchecksHost }}
  host: {{ . | quote }}
  {{- end }}
  {{- with $deployment.healthchecksScheme }}
  scheme: {{ . }}
  {{- end }}
{{- with .times }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "pontoon.containerPorts" -}}
{{- range $name, $port := .Values.ports }}
{{- if $port }}
- name: {{ include "pontoon.portName" $name | quote }}
  containerPort: {{ default $port.port $port.containerPort }}
  protocol: {{ default "TCP" $port.protocol }}
  {{- with $port.hostPort }}
  hostPort: {{ . }}
  {{- end }}
  {{- with $port.hostIP }}
  hostIP: {{ . | quote }}
  {{- end }}
{{- if (default dict $port.http3).enabled }}
- name: {{ printf "%s-http3" $name | include "pontoon.portName" | quote }}
  containerPort: {{ default $port.port $port.containerPort }}
  protocol: UDP
  {{- with $port.hostPort }}
  hostPort: {{ . }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if include "pontoon.isCluster" . }}
- name: peers
  containerPort: 7300
  protocol: TCP
{{- end }}
{{- end -}}

{{- define "pontoon.volumes" -}}
- name: tmp
  emptyDir: {{ default dict (.Values.deployment.tmpVolume).emptyDir | toJson }}
{{- if include "pontoon.isCluster" . }}
- name: secret
  secret:
    secretName: {{ default (printf "%s-cluster" (include "pontoon.fullname" .)) .Values.cluster.existingSecret }}
    defaultMode: 0440
{{- end }}
{{- with .Values.persistence }}
{{- if or .existingClaim (include "pontoon.hasSharedClaim" $) }}
- name: {{ .name }}
  persistentVolumeClaim:
    claimName: {{ default (include "pontoon.fullname" $) (tpl .existingClaim $) }}
{{- else if not (and .enabled (include "pontoon.isCluster" $)) }}
- name: {{ .name }}
  emptyDir: {{ default dict .emptyDir | toJson }}
{{- end }}
{{- end }}
{{- if .Values.providers.file.enabled }}
- name: dynamic
  configMap:
    name: {{ include "pontoon.fullname" . }}-file
{{- end }}
{{- range .Values.volumes }}
- name: {{ tpl .name $ | replace "." "-" }}
  {{- if eq .type "secret" }}
  secret:
    secretName: {{ tpl .name $ }}
  {{- else if eq .type "configMap" }}
  configMap:
    name: {{ tpl .name $ }}
  {{- else }}
  {{ .type }}:
    {{- toYaml (index . .type) | nindent 4 }}
  {{- end }}
{{- end }}
{{- with .Values.deployment.additionalVolumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "pontoon.mounts" -}}
- name: tmp
  mountPath: /tmp
- name: {{ .Values.persistence.name }}
  mountPath: {{ .Values.persistence.path }}
  {{- with .Values.persistence.subPath }}
  subPath: {{ tpl . $ }}
  {{- end }}
{{- if include "pontoon.isCluster" . }}
- name: secret
  mountPath: /run/secrets/pontoon
  readOnly: true
{{- end }}
{{- if .Values.providers.file.enabled }}
- name: dynamic
  mountPath: /etc/pontoon/dynamic
  readOnly: true
{{- end }}
{{- range .Values.volumes }}
- name: {{ tpl .name $ | replace "." "-" }}
  mountPath: {{ .mountPath }}
  readOnly: true
{{- end }}
{{- with .Values.additionalVolumeMounts }}
{{ tpl (toYaml .) $ }}
{{- end }}
{{- end -}}

{{/* Other nodes, where there are some; with ports of the host there is no other way. */}}
{{- define "pontoon.affinity" -}}
{{- if .Values.affinity }}
{{ tpl (toYaml .Values.affinity) . }}
{{- else }}
podAntiAffinity:
  {{- if and .Values.hostNetwork (include "pontoon.isCluster" .) }}
  requiredDuringSchedulingIgnoredDuringExecution:
    - topologyKey: kubernetes.io/hostname
      labelSelector:
        matchLabels: {{- include "pontoon.selector" . | nindent 10 }}
  {{- else }}
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{- include "pontoon.selector" . | nindent 12 }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* A zone may be lost, but a cluster without zones must start, too. */}}
{{- define "pontoon.spread" -}}
{{- if .Values.topologySpreadConstraints -}}
{{ tpl (toYaml .Values.topologySpreadConstraints) . }}
{{- else -}}
- maxSkew: 1
  topologyKey: topology.kubernetes.io/zone
  whenUnsatisfiable: ScheduleAnyway
  labelSelector:
    matchLabels: {{- include "pontoon.selector" . | nindent 6 }}
{{- end -}}
{{- end -}}

{{- define "pontoon.podAnnotations" -}}
{{- $annotations := tpl (toYaml .Values.deployment.podAnnotations) . | fromYaml -}}
{{- with .Values.metrics.prometheus -}}
{{- if not .serviceMonitor.enabled -}}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/path" "/metrics" "prometheus.io/port" (toString (index $.Values.ports .entryPoint).port) -}}
{{- $annotations = merge $annotations $scrape -}}
{{- end -}}
{{- end -}}
{{- with $annotations }}{{ toYaml . }}{{ end -}}
{{- end -}}

{{- define "pontoon.pod" -}}
{{- $values := .Values -}}
metadata:
  labels:
    {{- merge (tpl (toYaml $values.deployment.podLabels) . | fromYaml) (omit (include "pontoon.labels" . | fromYaml) "helm.sh/chart" "app.kubernetes.io/managed-by") | toYaml | nindent 4 }}
  {{- with include "pontoon.podAnnotations" . }}
  annotations:
    {{- . | nindent 4 }}
  {{- end }}
spec:
  serviceAccountName: {{ include "pontoon.serviceAccount" . }}
  terminationGracePeriodSeconds: {{ $values.deployment.terminationGracePeriodSeconds }}
  securityContext:
    {{- toYaml $values.podSecurityContext | nindent 4 }}
  affinity:
    {{- include "pontoon.affinity" . | trim | nindent 4 }}
  {{- if or (include "pontoon.isCluster" .) $values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- include "pontoon.spread" . | nindent 4 }}
  {{- end }}
  {{- if kindIs "bool" $values.deployment.hostUsers }}
  hostUsers: {{ $values.deployment.hostUsers }}
  {{- end }}
  {{- if $values.hostNetwork }}
  hostNetwork: true
  {{- end }}
  {{- with default (ternary "ClusterFirstWithHostNet" "" $values.hostNetwork) $values.deployment.dnsPolicy }}
  dnsPolicy: {{ . }}
  {{- end }}
  {{- range $name := list "dnsConfig" "hostAliases" "imagePullSecrets" "shareProcessNamespace" "runtimeClassName" "initContainers" }}
  {{- with get $values.deployment $name }}
  {{ $name }}:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  {{- range $name := list "nodeSelector" "tolerations" "priorityClassName" }}
  {{- with get $values $name }}
  {{ $name }}:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  containers:
    - name: pontoon
      image: {{ include "pontoon.image" . | quote }}
      imagePullPolicy: {{ $values.image.pullPolicy }}
      args:
        {{- include "pontoon.arguments" . | fromYamlArray | toYaml | nindent 8 }}
      env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        {{- with (include "pontoon.accessLog" . | fromJson).timezone }}
        - name: TZ
          value: {{ . | quote }}
        {{- end }}
        {{- with $values.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $values.envFrom }}
      envFrom:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      ports:
        {{- include "pontoon.containerPorts" . | trim | nindent 8 }}
      readinessProbe:
        {{- include "pontoon.probe" (dict "root" . "path" (default "/ready" $values.deployment.readinessPath) "times" $values.readinessProbe) | nindent 8 }}
      livenessProbe:
        {{- include "pontoon.probe" (dict "root" . "path" (default "/ping" $values.deployment.livenessPath) "times" $values.livenessProbe) | nindent 8 }}
      {{- with $values.startupProbe }}
      startupProbe:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $lifecycle := deepCopy (default dict $values.deployment.lifecycle) }}
      {{- if and $values.deployment.preStopSeconds (not $lifecycle.preStop) }}
      {{- $_ := set $lifecycle "preStop" (dict "sleep" (dict "seconds" $values.deployment.preStopSeconds)) }}
      {{- end }}
      {{- with $lifecycle }}
      lifecycle:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $values.resources }}
      resources:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        {{- toYaml $values.securityContext | nindent 8 }}
      volumeMounts:
        {{- include "pontoon.mounts" . | nindent 8 }}
    {{- with $values.deployment.additionalContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    {{- include "pontoon.volumes" . | nindent 4 }}
{{- end -}}
