# The MeshConfig for mesh.yaml. The connect timeout is two seconds instead of Istio's ten, and
# authorization services have the same timeout.
defaultProviders: {metrics: [prometheus]}
accessLogFile: /dev/stdout
connectTimeout: 2s
extensionProviders:
- name: authz-grpc
  envoyExtAuthzGrpc: {service: authz-grpc.default.svc.cluster.local, port: 9000, timeout: 2s}
- name: authz-http
  envoyExtAuthzHttp: {service: authz-http.default.svc.cluster.local, port: 8000, timeout: 2s}
- name: zipkin
  zipkin: {service: zipkin.default.svc.cluster.local, port: 9411}
- name: otlp
  opentelemetry: {service: otlp.default.svc.cluster.local, port: 4317}
- name: log-service
  envoyHttpAls: {service: log-service.default.svc.cluster.local, port: 9000}
- name: log-full
  envoyFileAccessLog: {path: /dev/full}
- name: log-unread
  envoyFileAccessLog: {path: /no/such/directory/log}
