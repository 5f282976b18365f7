# The ports of the host itself, so that nothing stands in between.
hostNetwork: true
ports:
  web: {port: 80}
  websecure: {port: 443}
  metrics: {port: 9101}
securityContext:
  capabilities:
    drop: [ALL]
    add: [NET_BIND_SERVICE]
  readOnlyRootFilesystem: true
podSecurityContext:
  runAsGroup: 0
  runAsNonRoot: false
  runAsUser: 0
service:
  type: ClusterIP
deployment:
  replicas: 2
  hostAliases: [{ip: 192.0.2.1, hostnames: [legacy.example.org]}]
  dnsConfig: {nameservers: [192.0.2.53]}
#= StatefulSet/edge-pontoon /spec/template/spec/hostNetwork true
#= StatefulSet/edge-pontoon /spec/template/spec/dnsPolicy "ClusterFirstWithHostNet"
#= StatefulSet/edge-pontoon /spec/template/spec/securityContext/runAsUser 0
#= StatefulSet/edge-pontoon /spec/template/spec/containers/0/securityContext/capabilities/add ["NET_BIND_SERVICE"]
#= StatefulSet/edge-pontoon /spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/0/topologyKey "kubernetes.io/hostname"
#= StatefulSet/edge-pontoon /spec/template/spec/hostAliases/0/ip "192.0.2.1"
#= Service/edge-pontoon /spec/type "ClusterIP"
#= --entryPoints.web.address=:80
#! IngressRoute/edge-pontoon-dashboard
#! --cluster.initialPeers.edge-pontoon-2
