# The values of Traefik's chart 41, with the same names and meanings. README.md lists older spellings, the defaults that differ, and Pontoon's extensions.

image:
  # Prepended to the repository, with a slash.
  registry: ""
  repository: pontoon
  # Default: the chart's `appVersion`.
  tag: ""
  # `sha256:…`, used instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent

# Pontoon extension: settings of the Raft cluster.
cluster:
  # Secret with the key `secret` (`pontoon cluster secret` prints one). Default: one is generated when the chart is installed.
  existingSecret: ""
  # Additional options of `cluster`, such as `electionTimeout`.
  options: {}

nameOverride: ""
fullnameOverride: ""
namespaceOverride: ""
instanceLabelOverride: ""
versionOverride: ""
commonLabels: {}

deployment:
  enabled: true
  # `Deployment` is treated as `StatefulSet`, because peers need stable names and volumes. With `DaemonSet`, each pod is standalone.
  kind: StatefulSet
  replicas: 3
  revisionHistoryLimit: null
  # Includes the `preStop` hook (see `preStopSeconds`).
  terminationGracePeriodSeconds: 60
  minReadySeconds: 0
  healthchecksPort: null
  healthchecksHost: ""
  healthchecksScheme: null
  readinessPath: /ready
  livenessPath: /ping
  annotations: {}
  labels: {}
  podAnnotations: {}
  podLabels: {}
  additionalContainers: []
  additionalVolumes: []
  initContainers: []
  shareProcessNamespace: false
  hostUsers: null
  tmpVolume: {emptyDir: {}}
  dnsPolicy: ""
  dnsConfig: {}
  hostAliases: []
  imagePullSecrets: []
  lifecycle: {}
  # Pontoon extension: how long a terminating pod keeps serving, so that load balancers can remove it first. A `preStop` hook
  # in `lifecycle` replaces it.
  preStopSeconds: 15
  runtimeClassName: ""

podDisruptionBudget:
  enabled: true
  # Default: 1, unless `minAvailable` is set.
  maxUnavailable: null
  minAvailable: null

ingressClass:
  enabled: true
  isDefaultClass: true
  name: ""

core:
  defaultRuleSyntax: ""
  strictTLSOptions: null

experimental:
  otlpLogs: false
  knative: false
  kubernetesGateway: {enabled: false}
  kubernetesIngressNginx: false
  abortOnPluginFailure: false
  fastProxy: {enabled: false, debug: false}
  # Built-in plugins (files/built-in-plugins.txt), and WebAssembly plugins, which need their `hash`.
  plugins: {}
  # Not supported: mount the `.wasm` file with `volumes`, and set it as the `source` of an entry of `plugins`.
  localPlugins: {}

gateway:
  enabled: true
  name: ""
  namespace: ""
  annotations: {}
  infrastructure: {}
  listeners:
    web:
      port: 8000
      protocol: HTTP

gatewayClass:
  enabled: true
  name: ""
  labels: {}

api:
  dashboard: true
  basePath: ""
  dashboardName: ""
  # Serves the API and the dashboard on the entry point `traefik`, without a login.
  insecure: null

ingressRoute:
  dashboard:
    # `auto` is false, unless the route has `middlewares`, or the release has it already and no `hostNetwork`.
    enabled: auto
    annotations: {}
    labels: {}
    matchRule: PathPrefix(`/dashboard`) || PathPrefix(`/api`)
    services: [{name: api@internal, kind: TraefikService}]
    # No service exposes this entry point, but `hostNetwork` does.
    entryPoints: [traefik]
    middlewares: []
    tls: {}
  healthcheck:
    enabled: false
    annotations: {}
    labels: {}
    matchRule: PathPrefix(`/ping`)
    services: [{name: ping@internal, kind: TraefikService}]
    entryPoints: [traefik]
    middlewares: []
    tls: {}

updateStrategy:
  type: RollingUpdate
  # Only for a DaemonSet: the peers of a StatefulSet are replaced one at a time.
  rollingUpdate:
    maxUnavailable: 0
    maxSurge: 1

readinessProbe:
  failureThreshold: 3
  initialDelaySeconds: 0
  periodSeconds: 2
  successThreshold: 1
  timeoutSeconds: 2
livenessProbe:
  failureThreshold: 6
  initialDelaySeconds: 2
  periodSeconds: 10
  successThreshold: 1
  timeoutSeconds: 2
startupProbe: {}

# Each provider accepts all of its options, not only those listed here.
providers:
  precedence: []
  kubernetesCRD:
    enabled: true
    allowEmptyServices: true
    ingressClass: ""
    namespaces: []
  kubernetesIngress:
    enabled: true
    allowEmptyServices: true
    ingressClass: ""
    namespaces: []
    publishedService:
      enabled: true
      pathOverride: ""
  kubernetesGateway:
    enabled: false
    namespaces: []
    statusAddress:
      ip: ""
      hostname: ""
      service:
        enabled: true
        name: ""
        namespace: ""
  kubernetesIngressNGINX: {}
  # The older spelling, with the defaults of both.
  kubernetesIngressNginx:
    enabled: false
    namespaces: []
    namespaceSelector: ""
    publishService:
      enabled: false
      pathOverride: ""
  knative:
    enabled: false
    namespaces: []
  file:
    enabled: false
    watch: true
    content: ""

volumes: []
additionalVolumeMounts: []

log: {}
accessLog: {}
# The older spelling of these two, with their defaults.
logs:
  general:
    format: null
    level: INFO
    filePath: ""
    noColor: false
    otlp: {enabled: false}
  access:
    enabled: false
    format: null
    filePath: ""
    bufferingSize: null
    timezone: ""
    filters: {}
    addInternals: false
    fields:
      general: {defaultmode: keep, names: {}}
      headers: {defaultmode: drop, names: {}}
    otlp: {enabled: false}

metrics:
  addInternals: false
  # `prometheus: null` disables it. The other backends (`datadog`, `influxdb2`, `statsd`) accept their usual options.
  prometheus:
    entryPoint: metrics
    addEntryPointsLabels: null
    addRoutersLabels: null
    addServicesLabels: null
    buckets: ""
    manualRouting: false
    headerLabels: {}
    service:
      enabled: false
      labels: {}
      annotations: {}
    disableAPICheck: false
    serviceMonitor:
      enabled: false
      apiVersion: monitoring.coreos.com/v1
      metricRelabelings: []
      relabelings: []
      jobLabel: ""
      interval: ""
      scrapeTimeout: ""
      honorLabels: false
      honorTimestamps: true
      enableHttp2: false
      followRedirects: false
      additionalLabels: {}
      namespace: ""
      namespaceSelector: {}
    prometheusRule:
      enabled: false
      apiVersion: monitoring.coreos.com/v1
      additionalLabels: {}
      namespace: ""
      # Default: deploy/monitoring/alerts.yaml.
      rules: []
    # Pontoon extension: a ConfigMap with deploy/monitoring/dashboard.json, for Grafana's sidecar.
    dashboard:
      enabled: false
      labels: {grafana_dashboard: "1"}
      annotations: {}
      namespace: ""
  otlp: {enabled: false}

ocsp:
  enabled: false
  responderOverrides: {}

tracing:
  addInternals: false
  serviceName: null
  resourceAttributes: {}
  capturedRequestHeaders: []
  capturedResponseHeaders: []
  safeQueryParams: []
  sampleRate: null
  otlp: {enabled: false}

global:
  # Ignored: Pontoon never checks for new versions or sends usage statistics.
  checkNewVersion: false
  sendAnonymousUsage: false
  notAppendXForwardedFor: false

globalArguments: []
# If a flag is repeated, the last one takes precedence.
additionalArguments: []
env: []
envFrom: []

# Entry points by name. Each accepts all entry point options, not only those listed here.
ports:
  traefik:
    port: 8080
    expose: {default: false}
    exposedPort: 8080
    protocol: TCP
  web:
    port: 8000
    expose: {default: true}
    exposedPort: 80
    protocol: TCP
  websecure:
    port: 8443
    expose: {default: true}
    exposedPort: 443
    protocol: TCP
    http3: {enabled: false}
    http: {}
    # The older spellings of `http.tls` and `http.middlewares`, with their defaults.
    tls:
      enabled: true
      options: ""
      certResolver: ""
      domains: []
    middlewares: []
  metrics:
    port: 9100
    expose: {default: false}
    exposedPort: 9100
    protocol: TCP

tlsOptions: {}
tlsStore: {}

service:
  enabled: true
  # If false, TCP and UDP ports get separate services.
  single: true
  nameOverride: ""
  # The older spelling of `spec.type`, with its default.
  type: LoadBalancer
  annotations: {}
  annotationsTCP: {}
  annotationsUDP: {}
  labels: {}
  # For `LoadBalancer`, `externalTrafficPolicy` defaults to `Local`, which preserves client IP addresses.
  spec: {}
  loadBalancerSourceRanges: []
  externalIPs: []
  additionalServices: {}

autoscaling:
  enabled: false
  minReplicas: null
  maxReplicas: null
  metrics: []
  behavior: {}
  scaleTargetRef: {}

# The volume for each peer's Raft log and state.
persistence:
  # `auto` is true, except for a new DaemonSet with the default `accessMode`, `storageClass` and `volumeName`.
  enabled: auto
  name: data
  existingClaim: ""
  accessMode: ReadWriteOnce
  size: 1Gi
  storageClass: ""
  volumeName: ""
  path: /data
  annotations: {}
  subPath: ""
  # Options of the volume that is used without a claim.
  emptyDir: {}

# Certificates are stored in the cluster; `storage` applies only to standalone pods.
certificatesResolvers: {}

hostNetwork: false

rbac:
  enabled: true
  namespaced: false
  aggregateTo: []
  # Not supported: Pontoon needs permission to list secrets.
  secretResourceNames: []

serviceAccount:
  name: ""
serviceAccountAnnotations: {}

resources:
  requests: {cpu: 100m, memory: 64Mi}

# Default: pods prefer different nodes and zones; with `hostNetwork`, each pod requires a separate node.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  readOnlyRootFilesystem: true
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}

extraObjects: []

# Values of Traefik's enterprise edition: not supported. They are accepted so that a complete copy of Traefik's values works.
hub: {}
podSecurityPolicy: {enabled: false}
oci_meta: {enabled: false}
