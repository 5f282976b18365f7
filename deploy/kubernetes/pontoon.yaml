# Three peers behind one address, for those who do without Helm. It is made from the chart: change that, and run the test
# `the_plain_manifest_is_what_the_chart_makes` with UPDATE=1. Before: the namespace `pontoon`, crds.yaml and rbac.yaml, and the
# secret of the cluster:
#
#   pontoon cluster secret | kubectl -n pontoon create secret generic pontoon-cluster --from-file=secret=/dev/stdin
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "pontoon"
  namespace: "pontoon"
  labels:
    app: pontoon
    app.kubernetes.io/instance: pontoon-pontoon
    app.kubernetes.io/name: pontoon
spec:
  # With two of three peers the cluster still accepts changes.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: pontoon
---
# Peer discovery, which includes peers that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: "pontoon-peers"
  namespace: "pontoon"
  labels:
    app: pontoon
    app.kubernetes.io/instance: pontoon-pontoon
    app.kubernetes.io/name: pontoon
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: pontoon
  ports:
    - {name: peers, port: 7300, protocol: TCP}
---
apiVersion: v1
kind: Service
metadata:
  name: "pontoon"
  namespace: "pontoon"
  labels:
    app: pontoon
    app.kubernetes.io/instance: pontoon-pontoon
    app.kubernetes.io/name: pontoon
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector:
    app: pontoon
  ports:
    - name: web
      port: 80
      protocol: TCP
      targetPort: web
    - name: websecure
      port: 443
      protocol: TCP
      targetPort: websecure
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "pontoon"
  namespace: "pontoon"
  labels:
    app: pontoon
    app.kubernetes.io/instance: pontoon-pontoon
    app.kubernetes.io/name: pontoon
spec:
  selector:
    matchLabels:
      app: pontoon
  minReadySeconds: 0
  updateStrategy:
    type: RollingUpdate
  serviceName: pontoon-peers
  replicas: 3
  # In parallel: a new cluster forms only when all initial peers are running.
  podManagementPolicy: Parallel
  # A peer that has left the cluster must not come back with its old store.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
  template:
    metadata:
      labels:
        app: pontoon
        app.kubernetes.io/instance: pontoon-pontoon
        app.kubernetes.io/name: pontoon
      annotations:
        prometheus.io/path: /metrics
        prometheus.io/port: "9100"
        prometheus.io/scrape: "true"
    spec:
      serviceAccountName: pontoon
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: pontoon
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: pontoon
      containers:
        - name: pontoon
          image: "pontoon:0.5.0"
          imagePullPolicy: IfNotPresent
          args:
            - --entryPoints.metrics.address=:9100
            - --entryPoints.traefik.address=:8080
            - --entryPoints.web.address=:8000
            - --entryPoints.websecure.address=:8443
            - --entryPoints.websecure.http.tls=true
            - --ping=true
            - --api.dashboard=true
            - --providers.kubernetesCRD=true
            - --providers.kubernetesCRD.allowEmptyServices=true
            - --providers.kubernetesIngress=true
            - --providers.kubernetesIngress.allowEmptyServices=true
            - --providers.kubernetesIngress.ingressEndpoint.publishedService=pontoon/pontoon
            - --log.level=INFO
            - --metrics.prometheus=true
            - --metrics.prometheus.entryPoint=metrics
            - --metrics.prometheus.manualRouting=false
            - --cluster.name=$(POD_NAME)
            - --cluster.advertise=$(POD_NAME).pontoon-peers:7300
            - --cluster.dataDir=/data
            - --cluster.secretFile=/run/secrets/pontoon/secret
            - --cluster.statefulSet=pontoon/pontoon
            - --cluster.initialPeers.pontoon-0=pontoon-0.pontoon-peers:7300
            - --cluster.initialPeers.pontoon-1=pontoon-1.pontoon-peers:7300
            - --cluster.initialPeers.pontoon-2=pontoon-2.pontoon-peers:7300
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - name: "metrics"
              containerPort: 9100
              protocol: TCP
            - name: "traefik"
              containerPort: 8080
              protocol: TCP
            - name: "web"
              containerPort: 8000
              protocol: TCP
            - name: "websecure"
              containerPort: 8443
              protocol: TCP
            - name: peers
              containerPort: 7300
              protocol: TCP
          readinessProbe:
            httpGet:
              path: /ready
              port: 8080
            failureThreshold: 3
            initialDelaySeconds: 0
            periodSeconds: 2
            successThreshold: 1
            timeoutSeconds: 2
          livenessProbe:
            httpGet:
              path: /ping
              port: 8080
            failureThreshold: 6
            initialDelaySeconds: 2
            periodSeconds: 10
            successThreshold: 1
            timeoutSeconds: 2
          lifecycle:
            preStop:
              sleep:
                seconds: 15
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: tmp
              mountPath: /tmp
            - name: data
              mountPath: /data
            - name: secret
              mountPath: /run/secrets/pontoon
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: secret
          secret:
            secretName: pontoon-cluster
            defaultMode: 0440
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: "pontoon"
  labels:
    app: pontoon
    app.kubernetes.io/instance: pontoon-pontoon
    app.kubernetes.io/name: pontoon
  annotations:
    ingressclass.kubernetes.io/is-default-class: "false"
spec:
  controller: traefik.io/ingress-controller
