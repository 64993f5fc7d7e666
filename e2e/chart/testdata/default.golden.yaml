apiVersion: apps/v1
kind: Deployment
metadata:
  name: "waypoint"
  namespace: "shop"
  labels:
    app.kubernetes.io/instance: demo
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/version: 0.1.0
    gateway.istio.io/managed: istio.io-mesh-controller
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    gateway.networking.k8s.io/gateway-name: waypoint
    helm.sh/chart: waypoint-0.1.0
spec:
  replicas: 1
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      gateway.networking.k8s.io/gateway-name: waypoint
  template:
    metadata:
      annotations:
        istio.io/rev: default
        prometheus.io/path: /stats/prometheus
        prometheus.io/port: "15020"
        prometheus.io/scrape: "true"
      labels:
        gateway.istio.io/managed: istio.io-mesh-controller
        gateway.networking.k8s.io/gateway-class-name: istio-waypoint
        gateway.networking.k8s.io/gateway-name: waypoint
        istio.io/dataplane-mode: none
        service.istio.io/canonical-name: waypoint
        service.istio.io/canonical-revision: latest
        sidecar.istio.io/inject: "false"
    spec:
      serviceAccountName: "waypoint"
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
            - waypoint.$(POD_NAMESPACE)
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
              value: istiod.istio-system.svc:15012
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
              value: '{"discoveryAddress":"istiod.istio-system.svc:15012","proxyMetadata":{"ISTIO_META_ENABLE_HBONE":"true"},"terminationDrainDuration":"5s"}'
            - name: ISTIO_META_ENABLE_HBONE
              value: "true"
            - name: GOMEMLIMIT
              valueFrom:
                resourceFieldRef:
                  divisor: "1"
                  resource: limits.memory
            - name: ISTIO_META_CLUSTER_ID
              value: Kubernetes
            - name: ISTIO_META_INTERCEPTION_MODE
              value: REDIRECT
            - name: ISTIO_META_WORKLOAD_NAME
              value: waypoint
            - name: ISTIO_META_OWNER
              value: kubernetes://apis/apps/v1/namespaces/shop/deployments/waypoint
            - name: ISTIO_META_MESH_ID
              value: cluster.local
            - name: TRUST_DOMAIN
              value: cluster.local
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
  name: "waypoint"
  namespace: "shop"
  labels:
    app.kubernetes.io/instance: demo
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/version: 0.1.0
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    gateway.networking.k8s.io/gateway-name: waypoint
    helm.sh/chart: waypoint-0.1.0
    istio.io/waypoint-for: service
spec:
  gatewayClassName: istio-waypoint
  # An address of type Hostname stops istiod from creating the Deployment. With no address or an IP
  # address, istiod would create one with the same name.
  addresses:
    - type: Hostname
      value: "waypoint.shop.svc.cluster.local"
  listeners:
    - name: mesh
      port: 15008
      protocol: HBONE
---
apiVersion: v1
kind: Service
metadata:
  name: "waypoint"
  namespace: "shop"
  labels:
    gateway.networking.k8s.io/gateway-name: "waypoint"
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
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
    gateway.networking.k8s.io/gateway-name: "waypoint"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "waypoint"
  namespace: "shop"
  labels:
    gateway.networking.k8s.io/gateway-name: "waypoint"
    gateway.networking.k8s.io/gateway-class-name: istio-waypoint
    app.kubernetes.io/name: waypoint
    app.kubernetes.io/instance: "demo"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: waypoint-0.1.0
---
# NOTES
# Waypoint shop/waypoint (for: service) runs as service account waypoint.
#   No registry serves localhost/gowaypoint/waypoint. Load it onto every node, or set defaults.image.repository.
#   Wait until it is ready:
#     kubectl -n shop rollout status deployment/waypoint --timeout=2m
#   To send traffic through it, label the namespace or a Service:
#     kubectl label namespace shop istio.io/use-waypoint=waypoint
#   Check that it works, and read its logs:
#     waypoint status -n shop waypoint --wait 1m
#     kubectl -n shop logs -l gateway.networking.k8s.io/gateway-name=waypoint --prefix
