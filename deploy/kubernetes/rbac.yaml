# Pontoon's permissions: read the objects that it routes by, and update their status. Remove the rules
# of providers that you do not use. To restrict it to some namespaces, set `namespaces` in the provider's options, and bind
# the first role with a RoleBinding in each of them instead of the ClusterRoleBinding.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pontoon
  namespace: pontoon
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pontoon
rules:
  # All providers. Config maps are needed only for upstream CA certificates; everything else works without them.
  - apiGroups: ['']
    resources: [services, secrets, configmaps]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  # `cluster.statefulSet`: a terminating pod checks whether it was scaled away.
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [pontoon]
    verbs: [get]
  # kubernetesIngress, kubernetesIngressNGINX
  - apiGroups: [networking.k8s.io]
    resources: [ingresses]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [ingresses/status]
    verbs: [update]
  # knative
  - apiGroups: [networking.internal.knative.dev]
    resources: [ingresses]
    verbs: [list, watch]
  - apiGroups: [networking.internal.knative.dev]
    resources: [ingresses/status]
    verbs: [update]
  # kubernetesCRD
  - apiGroups: [traefik.io]
    resources:
      - aiservices
      - ingressroutes
      - ingressroutetcps
      - ingressrouteudps
      - middlewares
      - middlewaretcps
      - serverstransports
      - serverstransporttcps
      - tlsoptions
      - tlsstores
      - traefikservices
    verbs: [list, watch]
  # kubernetesGateway
  - apiGroups: [gateway.networking.k8s.io]
    resources:
      - backendtlspolicies
      - gateways
      - grpcroutes
      - httproutes
      - listenersets
      - referencegrants
      - tcproutes
      - tlsroutes
      - udproutes
    verbs: [list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources:
      - backendtlspolicies/status
      - gateways/status
      - grpcroutes/status
      - httproutes/status
      - listenersets/status
      - tcproutes/status
      - tlsroutes/status
      - udproutes/status
    verbs: [update]
---
# Cluster-scoped objects. With `disableClusterScopeResources`, the first two providers do not need them.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pontoon-cluster
rules:
  # Nodes for `nodePortLB` and `reportNodeInternalIPs`, namespaces for listeners that select them.
  - apiGroups: ['']
    resources: [nodes, namespaces]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [ingressclasses]
    verbs: [list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gatewayclasses]
    verbs: [list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gatewayclasses/status]
    verbs: [update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: pontoon
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pontoon}
subjects:
  - {kind: ServiceAccount, name: pontoon, namespace: pontoon}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: pontoon-cluster
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pontoon-cluster}
subjects:
  - {kind: ServiceAccount, name: pontoon, namespace: pontoon}
