# For two namespaces only, beside another proxy.
rbac:
  namespaced: true
ingressClass:
  enabled: false
providers:
  kubernetesCRD:
    ingressClass: internal
    namespaces: [shop]
    allowCrossNamespace: true
    allowExternalNameServices: true
    allowEmptyServices: false
  kubernetesIngress:
    ingressClass: internal
    namespaces: [shop]
    labelSelector: environment=production,method=proxy
ingressRoute:
  dashboard: {enabled: true}
commonLabels: {team: platform}
serviceAccount: {name: ""}
updateStrategy: {type: OnDelete}
#= Role/edge-pontoon /rules/0/verbs ["list","watch"]
#= RoleBinding/edge-pontoon /subjects/0/namespace "web"
#= StatefulSet/edge-pontoon /metadata/labels/team "platform"
#= StatefulSet/edge-pontoon /spec/updateStrategy/type "OnDelete"
#= IngressRoute/edge-pontoon-dashboard /metadata/annotations/kubernetes.io~1ingress.class "internal"
#= --providers.kubernetesCRD.namespaces=web,shop
#= --providers.kubernetesCRD.disableClusterScopeResources=true
#= --providers.kubernetesCRD.allowCrossNamespace=true
#= --providers.kubernetesCRD.allowEmptyServices=false
#= --providers.kubernetesIngress.labelSelector=environment=production,method=proxy
#! ClusterRole/edge-pontoon-web
#! ClusterRole/edge-pontoon-web-cluster
