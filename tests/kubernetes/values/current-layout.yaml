# The keys of Traefik's chart 41: an internal proxy that requires client certificates, and replaces ingress-nginx.
image: {repository: null}
service:
  nameOverride: inner
  spec: {type: ClusterIP}
  additionalServices:
    nodes: {spec: {type: NodePort}}
    unused: {enabled: false}
ports:
  web:
    expose: {nodes: true, unused: true}
    http:
      redirections: {entryPoint: {to: websecure, scheme: https, permanent: false}}
  websecure:
    http:
      tls: {options: web-clients@kubernetescrd, certResolver: own, domains: [{main: example.org}]}
  Administration-Port: {port: 9000, expose: {default: true}, uplink: false}
certificatesResolvers:
  own: {acme: {caServer: "https://127.0.0.1:1/directory", tlsChallenge: {}}}
log: {level: WARN}
accessLog:
  enabled: true
  timezone: Europe/Paris
  filters: {statusCodes: 500-599}
  fields:
    defaultMode: drop
    headers: {defaultMode: redact}
    queryParameters: {defaultMode: drop}
api: {insecure: true, dashboardName: inner}
core: {strictTLSOptions: true}
deployment:
  healthchecksPort: traefik
  hostUsers: false
  tmpVolume: {emptyDir: {medium: Memory}}
providers:
  precedence: [kubernetescrd, kubernetes]
  kubernetesIngressNGINX:
    enabled: true
    watchNamespace: shop
    globalAuthUrl: http://login.web/check
    publishService: {enabled: true}
    ipAllowListStrategy: {depth: 1, excludedIPS: [], ipv6Subnet: 0}
    modsec: {enabled: false}
#= Service/inner /spec/type "ClusterIP"
#= Service/inner /spec/externalTrafficPolicy null
#= Service/inner /spec/ports/0/targetPort "administration"
#= Service/edge-pontoon-nodes /spec/type "NodePort"
#! Service/edge-pontoon
#! Service/edge-pontoon-unused
#= StatefulSet/edge-pontoon /spec/template/spec/hostUsers false
#= StatefulSet/edge-pontoon /spec/template/spec/volumes/0/emptyDir/medium "Memory"
#= --entryPoints.web.http.redirections.entryPoint.to=:443
#= --entryPoints.web.http.redirections.entryPoint.permanent=false
#= --entryPoints.websecure.http.tls.options=web-clients@kubernetescrd
#= --entryPoints.websecure.http.tls.certResolver=own
#= --entryPoints.websecure.http.tls.domains[0].main=example.org
#= --log.level=WARN
#= --accessLog.fields.defaultMode=drop
#= --accessLog.fields.headers.defaultMode=redact
#= --accessLog.fields.names.StartUTC=drop
#! --accessLog.fields.defaultmode
#! --accessLog.fields.headers.defaultmode
#= --api.insecure=true
#= --providers.kubernetesIngress.ingressEndpoint.publishedService=web/inner
#= --providers.kubernetesIngressNginx.publishService=web/inner
#= --providers.kubernetesIngressNginx.watchNamespace=shop
#= --providers.kubernetesIngressNginx.httpsEntryPoint=websecure
#= --providers.kubernetesIngressNginx.ipAllowListStrategy.depth=1
#! --providers.kubernetesIngressNginx.ipAllowListStrategy.ipv6Subnet
