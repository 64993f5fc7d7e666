apiVersion: apps/v1
kind: Deployment
metadata:
  name: "reviews-waypoint"
  namespace: "bookinfo"
  labels:
    app.kubernetes.io/instance: demo
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/version: 0.1.0
    gateway.istio.io/managed: istio.io-mesh-controller
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    gateway.networking.k8s.io/gateway-name: reviews-waypoint
    helm.sh/chart: waypoint-0.1.0
    topology.istio.io/network: east
spec:
  replicas: 1
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      gateway.networking.k8s.io/gateway-name: reviews-waypoint
  template:
    metadata:
      annotations:
        istio.io/rev: canary
        prometheus.io/path: /stats/prometheus
        prometheus.io/port: "15020"
        prometheus.io/scrape: "true"
      labels:
        gateway.istio.io/managed: istio.io-mesh-controller
        gateway.networking.k8s.io/gateway-class-name: istio-waypoint
        gateway.networking.k8s.io/gateway-name: reviews-waypoint
        istio.io/dataplane-mode: none
        service.istio.io/canonical-name: reviews-waypoint
        service.istio.io/canonical-revision: latest
        sidecar.istio.io/inject: "false"
        topology.istio.io/network: east
    spec:
      serviceAccountName: "reviews-waypoint"
      terminationGracePeriodSeconds: 30
      securityContext:
        # At the pod level, this also applies to added containers.
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: istio-proxy
          image: "localhost/gowaypoint/waypoint:0.1.0"
          imagePullPolicy: IfNotPresent
          # Port 15008 is not declared. kube-proxy does not need it, and ztunnel finds it through the Service.
          ports:
            - {name: metrics, containerPort: 15020, protocol: TCP}
            - {name: status-port, containerPort: 15021, protocol: TCP}
            - {name: http-envoy-prom, containerPort: 15090, protocol: TCP}
          # There is no command, because the image's entry point is the agent.
          args:
            - proxy
            - waypoint
            - --domain
            - $(POD_NAMESPACE).svc.cluster.local
            - --serviceCluster
            - reviews-waypoint.$(POD_NAMESPACE)
            - --proxyLogLevel
            - "warning"
            - --proxyComponentLogLevel
            - "misc:error"
            - --log_output_level
            - "default:info"
          env:
            - name: ISTIO_META_SERVICE_ACCOUNT
              valueFrom:
                fieldRef:
                  fieldPath: spec.serviceAccountName
            - name: ISTIO_META_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: PILOT_CERT_PROVIDER
              value: istiod
            - name: CA_ADDR
              value: istiod-canary.istio-system.svc:15012
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: INSTANCE_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: SERVICE_ACCOUNT
              valueFrom:
                fieldRef:
                  fieldPath: spec.serviceAccountName
            - name: HOST_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
            - name: ISTIO_CPU_LIMIT
              valueFrom:
                resourceFieldRef:
                  divisor: "1"
                  resource: limits.cpu
            - name: PROXY_CONFIG
              value: '{"discoveryAddress":"istiod-canary.istio-system.svc:15012","proxyMetadata":{"ISTIO_META_ENABLE_HBONE":"true"},"terminationDrainDuration":"5s"}'
            - name: ISTIO_META_ENABLE_HBONE
              value: "true"
            - name: GOMEMLIMIT
              valueFrom:
                resourceFieldRef:
                  divisor: "1"
                  resource: limits.memory
            - name: ISTIO_META_CLUSTER_ID
              value: east-1
            - name: ISTIO_META_NETWORK
              value: east
            - name: ISTIO_META_INTERCEPTION_MODE
              value: REDIRECT
            - name: ISTIO_META_WORKLOAD_NAME
              value: reviews-waypoint
            - name: ISTIO_META_OWNER
              value: kubernetes://apis/apps/v1/namespaces/bookinfo/deployments/reviews-waypoint
            - name: ISTIO_META_MESH_ID
              value: example.org
            - name: TRUST_DOMAIN
              value: example.org
          resources:
            limits:
              cpu: "2"
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 128Mi
          # The pod is ready once istiod has sent its first configuration. Without istiod it waits indefinitely,
          # because a restart would not help, and Kubernetes delays repeated restarts by minutes.
          startupProbe:
            httpGet: {path: /healthz/ready, port: 15021, scheme: HTTP}
            initialDelaySeconds: 1
            periodSeconds: 1
            timeoutSeconds: 1
            successThreshold: 1
            failureThreshold: 2147483647
          readinessProbe:
            httpGet: {path: /healthz/ready, port: 15021, scheme: HTTP}
            initialDelaySeconds: 0
            periodSeconds: 15
            timeoutSeconds: 1
            successThreshold: 1
            failureThreshold: 4
          # There is no liveness probe. Without istiod the waypoint keeps its configuration, which a restart would lose.
          securityContext:
            privileged: false
            runAsGroup: 1337
            runAsUser: 1337
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: workload-socket, mountPath: /var/run/secrets/workload-spiffe-uds}
            - {name: istiod-ca-cert, mountPath: /var/run/secrets/istio}
            - {name: istio-ca-crl, mountPath: /var/run/secrets/istio/crl}
            - {name: istio-data, mountPath: /var/lib/istio/data}
            - {name: istio-envoy, mountPath: /etc/istio/proxy}
            - {name: istio-token, mountPath: /var/run/secrets/tokens}
            - {name: istio-podinfo, mountPath: /etc/istio/pod}
      volumes:
        - emptyDir: {}
          name: workload-socket
        - emptyDir:
            medium: Memory
          name: istio-envoy
        - emptyDir:
            medium: Memory
          name: go-proxy-envoy
        - emptyDir: {}
          name: istio-data
        - emptyDir: {}
          name: go-proxy-data
        - downwardAPI:
            items:
            - fieldRef:
                fieldPath: metadata.labels
              path: labels
            - fieldRef:
                fieldPath: metadata.annotations
              path: annotations
          name: istio-podinfo
        - name: istio-token
          projected:
            sources:
            - serviceAccountToken:
                audience: istio-ca
                expirationSeconds: 43200
                path: istio-token
        - configMap:
            name: istio-ca-root-cert
          name: istiod-ca-cert
        - configMap:
            name: istio-ca-crl
            optional: true
          name: istio-ca-crl
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "ratings-waypoint"
  namespace: "bookinfo"
  labels:
    app.kubernetes.io/instance: demo
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/version: 0.1.0
    gateway.istio.io/managed: istio.io-mesh-controller
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    gateway.networking.k8s.io/gateway-name: ratings-waypoint
    helm.sh/chart: waypoint-0.1.0
    topology.istio.io/network: east
spec:
  replicas: 1
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      gateway.networking.k8s.io/gateway-name: ratings-waypoint
  template:
    metadata:
      annotations:
        istio.io/rev: canary
        prometheus.io/path: /stats/prometheus
        prometheus.io/port: "15020"
        prometheus.io/scrape: "true"
      labels:
        gateway.istio.io/managed: istio.io-mesh-controller
        gateway.networking.k8s.io/gateway-class-name: istio-waypoint
        gateway.networking.k8s.io/gateway-name: ratings-waypoint
        istio.io/dataplane-mode: none
        service.istio.io/canonical-name: ratings-waypoint
        service.istio.io/canonical-revision: latest
        sidecar.istio.io/inject: "false"
        topology.istio.io/network: east
    spec:
      serviceAccountName: "ratings-proxy"
      terminationGracePeriodSeconds: 30
      securityContext:
        # At the pod level, this also applies to added containers.
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: istio-proxy
          image: "localhost/gowaypoint/waypoint:0.1.0"
          imagePullPolicy: IfNotPresent
          # Port 15008 is not declared. kube-proxy does not need it, and ztunnel finds it through the Service.
          ports:
            - {name: metrics, containerPort: 15020, protocol: TCP}
            - {name: status-port, containerPort: 15021, protocol: TCP}
            - {name: http-envoy-prom, containerPort: 15090, protocol: TCP}
          # There is no command, because the image's entry point is the agent.
          args:
            - proxy
            - waypoint
            - --domain
            - $(POD_NAMESPACE).svc.cluster.local
            - --serviceCluster
            - ratings-proxy.$(POD_NAMESPACE)
            - --proxyLogLevel
            - "warning"
            - --proxyComponentLogLevel
            - "misc:error"
            - --log_output_level
            - "default:debug"
            - --log_as_json
          env:
            - name: ISTIO_META_SERVICE_ACCOUNT
              valueFrom:
                fieldRef:
                  fieldPath: spec.serviceAccountName
            - name: ISTIO_META_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: PILOT_CERT_PROVIDER
              value: istiod
            - name: CA_ADDR
              value: istiod-canary.istio-system.svc:15012
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: INSTANCE_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: SERVICE_ACCOUNT
              valueFrom:
                fieldRef:
                  fieldPath: spec.serviceAccountName
            - name: HOST_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
            - name: ISTIO_CPU_LIMIT
              valueFrom:
                resourceFieldRef:
                  divisor: "1"
                  resource: limits.cpu
            - name: PROXY_CONFIG
              value: '{"discoveryAddress":"istiod-canary.istio-system.svc:15012","proxyMetadata":{"ISTIO_META_ENABLE_HBONE":"true"},"terminationDrainDuration":"5s"}'
            - name: ISTIO_META_ENABLE_HBONE
              value: "true"
            - name: GOMEMLIMIT
              valueFrom:
                resourceFieldRef:
                  divisor: "1"
                  resource: limits.memory
            - name: ISTIO_META_CLUSTER_ID
              value: east-1
            - name: ISTIO_META_NETWORK
              value: east
            - name: ISTIO_META_INTERCEPTION_MODE
              value: REDIRECT
            - name: ISTIO_META_WORKLOAD_NAME
              value: ratings-waypoint
            - name: ISTIO_META_OWNER
              value: kubernetes://apis/apps/v1/namespaces/bookinfo/deployments/ratings-waypoint
            - name: ISTIO_META_MESH_ID
              value: example.org
            - name: TRUST_DOMAIN
              value: example.org
          resources:
            limits:
              cpu: "2"
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 128Mi
          # The pod is ready once istiod has sent its first configuration. Without istiod it waits indefinitely,
          # because a restart would not help, and Kubernetes delays repeated restarts by minutes.
          startupProbe:
            httpGet: {path: /healthz/ready, port: 15021, scheme: HTTP}
            initialDelaySeconds: 1
            periodSeconds: 1
            timeoutSeconds: 1
            successThreshold: 1
            failureThreshold: 2147483647
          readinessProbe:
            httpGet: {path: /healthz/ready, port: 15021, scheme: HTTP}
            initialDelaySeconds: 0
            periodSeconds: 15
            timeoutSeconds: 1
            successThreshold: 1
            failureThreshold: 4
          # There is no liveness probe. Without istiod the waypoint keeps its configuration, which a restart would lose.
          securityContext:
            privileged: false
            runAsGroup: 1337
            runAsUser: 1337
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: workload-socket, mountPath: /var/run/secrets/workload-spiffe-uds}
            - {name: istiod-ca-cert, mountPath: /var/run/secrets/istio}
            - {name: istio-ca-crl, mountPath: /var/run/secrets/istio/crl}
            - {name: istio-data, mountPath: /var/lib/istio/data}
            - {name: istio-envoy, mountPath: /etc/istio/proxy}
            - {name: istio-token, mountPath: /var/run/secrets/tokens}
            - {name: istio-podinfo, mountPath: /etc/istio/pod}
      volumes:
        - emptyDir: {}
          name: workload-socket
        - emptyDir:
            medium: Memory
          name: istio-envoy
        - emptyDir:
            medium: Memory
          name: go-proxy-envoy
        - emptyDir: {}
          name: istio-data
        - emptyDir: {}
          name: go-proxy-data
        - downwardAPI:
            items:
            - fieldRef:
                fieldPath: metadata.labels
              path: labels
            - fieldRef:
                fieldPath: metadata.annotations
              path: annotations
          name: istio-podinfo
        - name: istio-token
          projected:
            sources:
            - serviceAccountToken:
                audience: istio-ca
                expirationSeconds: 43200
                path: istio-token
        - configMap:
            name: istio-ca-root-cert
          name: istiod-ca-cert
        - configMap:
            name: istio-ca-crl
            optional: true
          name: istio-ca-crl
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: "reviews-waypoint"
  namespace: "bookinfo"
  labels:
    app.kubernetes.io/instance: demo
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/version: 0.1.0
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    gateway.networking.k8s.io/gateway-name: reviews-waypoint
    helm.sh/chart: waypoint-0.1.0
    istio.io/rev: canary
    istio.io/waypoint-for: workload
  annotations:
    gowaypoint.io/serves-service-account: reviews
spec:
  gatewayClassName: istio-waypoint
  # An address of type Hostname stops istiod from creating the Deployment. With no address or an IP
  # address, istiod would create one with the same name.
  addresses:
    - type: Hostname
      value: "reviews-waypoint.bookinfo.svc.cluster.local"
  listeners:
    - name: mesh
      port: 15008
      protocol: HBONE
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: "ratings-waypoint"
  namespace: "bookinfo"
  labels:
    app.kubernetes.io/instance: demo
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/version: 0.1.0
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    gateway.networking.k8s.io/gateway-name: ratings-waypoint
    helm.sh/chart: waypoint-0.1.0
    istio.io/rev: canary
    istio.io/waypoint-for: all
  annotations:
    gateway.istio.io/service-account: ratings-proxy
    gowaypoint.io/serves-service-account: ratings
spec:
  gatewayClassName: istio-waypoint
  # An address of type Hostname stops istiod from creating the Deployment. With no address or an IP
  # address, istiod would create one with the same name.
  addresses:
    - type: Hostname
      value: "ratings-waypoint.bookinfo.svc.cluster.local"
  listeners:
    - name: mesh
      port: 15008
      protocol: HBONE
---
apiVersion: v1
kind: Service
metadata:
  name: "reviews-waypoint"
  namespace: "bookinfo"
  labels:
    gateway.networking.k8s.io/gateway-name: "reviews-waypoint"
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    topology.istio.io/network: "east"
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/instance: "demo"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: waypoint-0.1.0
    # Without this label, an enrolled namespace binds the Service to the waypoint itself.
    gateway.istio.io/managed: istio.io-mesh-controller
  annotations:
    # ztunnel prefers a waypoint in its own zone, as with istiod's Service.
    networking.istio.io/traffic-distribution: PreferClose
spec:
  type: ClusterIP
  ipFamilyPolicy: PreferDualStack
  ports:
    - {name: status-port, port: 15021, protocol: TCP, appProtocol: tcp}
    - {name: mesh, port: 15008, protocol: TCP, appProtocol: hbone}
  # istiod uses this label to find the Gateway's pods.
  selector:
    gateway.networking.k8s.io/gateway-name: "reviews-waypoint"
---
apiVersion: v1
kind: Service
metadata:
  name: "ratings-waypoint"
  namespace: "bookinfo"
  labels:
    gateway.networking.k8s.io/gateway-name: "ratings-waypoint"
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    topology.istio.io/network: "east"
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/instance: "demo"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: waypoint-0.1.0
    # Without this label, an enrolled namespace binds the Service to the waypoint itself.
    gateway.istio.io/managed: istio.io-mesh-controller
  annotations:
    # ztunnel prefers a waypoint in its own zone, as with istiod's Service.
    networking.istio.io/traffic-distribution: PreferClose
spec:
  type: ClusterIP
  ipFamilyPolicy: PreferDualStack
  ports:
    - {name: status-port, port: 15021, protocol: TCP, appProtocol: tcp}
    - {name: mesh, port: 15008, protocol: TCP, appProtocol: hbone}
  # istiod uses this label to find the Gateway's pods.
  selector:
    gateway.networking.k8s.io/gateway-name: "ratings-waypoint"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "reviews-waypoint"
  namespace: "bookinfo"
  labels:
    gateway.networking.k8s.io/gateway-name: "reviews-waypoint"
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    topology.istio.io/network: "east"
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/instance: "demo"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: waypoint-0.1.0
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "ratings-proxy"
  namespace: "bookinfo"
  labels:
    gateway.networking.k8s.io/gateway-name: "ratings-waypoint"
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    topology.istio.io/network: "east"
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/instance: "demo"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: waypoint-0.1.0
---
# NOTES
# Waypoint bookinfo/reviews-waypoint (for: workload) runs as service account reviews-waypoint.
#   No registry serves localhost/gowaypoint/waypoint. Load it onto every node, or set defaults.image.repository.
#   Wait until it is ready:
#     kubectl -n bookinfo rollout status deployment/reviews-waypoint --timeout=2m
#   To use it for service account reviews, label that account's pods. List their Deployments:
#     kubectl -n bookinfo get deployment -o jsonpath='{.items[?(@.spec.template.spec.serviceAccountName=="reviews")].metadata.name}'
#   Add the label to each Deployment. This restarts its pods:
#     kubectl -n bookinfo patch deployment NAME --type merge -p '{"spec":{"template":{"metadata":{"labels":{"istio.io/use-waypoint":"reviews-waypoint"}}}}}'
#   Check that it works, and read its logs:
#     waypoint status -n bookinfo reviews-waypoint --wait 1m
#     kubectl -n bookinfo logs -l gateway.networking.k8s.io/gateway-name=reviews-waypoint --prefix
# 
# Waypoint bookinfo/ratings-waypoint (for: all) runs as service account ratings-proxy.
#   No registry serves localhost/gowaypoint/waypoint. Load it onto every node, or set defaults.image.repository.
#   Wait until it is ready:
#     kubectl -n bookinfo rollout status deployment/ratings-waypoint --timeout=2m
#   To use it for service account ratings, label that account's pods. List their Deployments:
#     kubectl -n bookinfo get deployment -o jsonpath='{.items[?(@.spec.template.spec.serviceAccountName=="ratings")].metadata.name}'
#   Add the label to each Deployment. This restarts its pods:
#     kubectl -n bookinfo patch deployment NAME --type merge -p '{"spec":{"template":{"metadata":{"labels":{"istio.io/use-waypoint":"ratings-waypoint"}}}}}'
#   Check that it works, and read its logs:
#     waypoint status -n bookinfo ratings-waypoint --wait 1m
#     kubectl -n bookinfo logs -l gateway.networking.k8s.io/gateway-name=ratings-waypoint --prefix
