package collectors

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
)

// collectorManifests defines a namespace with a typical set of collectors. The
// Zipkin server and the access log service are in the mesh, so the waypoint
// reaches them over HBONE. The OpenTelemetry collector is outside the mesh and
// is reached in plaintext, or over TLS on one port.
const collectorManifests = `
apiVersion: v1
kind: Namespace
metadata:
  name: obs
  labels: {istio.io/dataplane-mode: ambient}
---
apiVersion: v1
kind: Service
metadata: {name: zipkin, namespace: obs}
spec:
  clusterIP: 10.96.7.1
  selector: {app: zipkin}
  ports: [{name: http, port: 9411}]
---
apiVersion: v1
kind: Pod
metadata:
  name: zipkin
  namespace: obs
  labels: {app: zipkin}
  annotations: {ambient.istio.io/redirection: enabled}
spec:
  serviceAccountName: zipkin
  containers:
  - {name: zipkin, image: zipkin, ports: [{containerPort: 9411}]}
status: {podIP: 10.244.7.1}
---
apiVersion: v1
kind: Service
metadata: {name: otel, namespace: obs}
spec:
  clusterIP: 10.96.7.2
  selector: {app: otel}
  ports: [{name: grpc, port: 4317}, {name: http, port: 4318}, {name: https, port: 4319}]
---
apiVersion: v1
kind: Pod
metadata: {name: otel, namespace: obs, labels: {app: otel}}
spec:
  serviceAccountName: otel
  containers:
  - {name: grpc, image: otlp-grpc, ports: [{containerPort: 4317}]}
  - {name: http, image: otlp-http, ports: [{containerPort: 4318}]}
  - {name: https, image: otlp-tls, ports: [{containerPort: 4319}]}
status: {podIP: 10.244.7.2}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: otel, namespace: obs}
spec:
  host: otel.obs.svc.cluster.local
  trafficPolicy:
    portLevelSettings:
    - port: {number: 4319}
      tls: {mode: SIMPLE, insecureSkipVerify: true}
---
apiVersion: v1
kind: Service
metadata: {name: als, namespace: obs}
spec:
  clusterIP: 10.96.7.3
  selector: {app: als}
  ports: [{name: grpc, port: 9000}]
---
apiVersion: v1
kind: Pod
metadata:
  name: als
  namespace: obs
  labels: {app: als}
  annotations: {ambient.istio.io/redirection: enabled}
spec:
  serviceAccountName: als
  containers:
  - {name: als, image: als, ports: [{containerPort: 9000}]}
status: {podIP: 10.244.7.3}
`

// extensionProviders is a mesh configuration with every kind of provider that
// istiod has for traces and logs.
const extensionProviders = `
extensionProviders:
- name: zipkin
  zipkin: {service: zipkin.obs.svc.cluster.local, port: 9411}
- name: otel-grpc
  opentelemetry: {service: otel.obs.svc.cluster.local, port: 4317}
- name: otel-http
  opentelemetry:
    service: otel.obs.svc.cluster.local
    port: 4318
    http: {path: /v1/traces, timeout: 3s, headers: [{name: x-key, value: secret}]}
    resource_detectors: {environment: {}}
- name: otel-tls
  opentelemetry:
    service: otel.obs.svc.cluster.local
    port: 4319
    http: {path: /v1/traces, timeout: 3s}
- name: http-als
  envoyHttpAls: {service: als.obs.svc.cluster.local, port: 9000, logName: http-lines, additionalRequestHeadersToLog: [x-user]}
- name: tcp-als
  envoyTcpAls: {service: als.obs.svc.cluster.local, port: 9000, logName: tcp-lines}
- name: otel-logs
  envoyOtelAls:
    service: otel.obs.svc.cluster.local
    port: 4317
    logFormat:
      text: "%REQ(:METHOD)% %REQ(:PATH)% %RESPONSE_CODE% %RESPONSE_FLAGS%"
      labels: {user: "%REQ(X-USER)%", code: "%RESPONSE_CODE%"}
- name: datadog
  datadog: {service: zipkin.obs.svc.cluster.local, port: 9411}
- name: skywalking
  skywalking: {service: otel.obs.svc.cluster.local, port: 4317}
`

// startMesh starts a fake mesh with an OpenTelemetry collector and an access
// log service. The telemetry argument holds the Telemetry resources to apply.
func startMesh(
	t *testing.T, telemetry string, images map[string]fake.Image,
) (*fake.Mesh, *collector, *accessLogService) {
	t.Helper()
	c, als := startCollector(t), startLogService(t)
	all := map[string]fake.Image{"zipkin": tcpForwarderPodImage(c.zipkinAddr),
		"otlp-grpc": tcpForwarderPodImage(c.otlpGRPCAddr),
		"otlp-http": tcpForwarderPodImage(c.otlpHTTPAddr),
		"otlp-tls":  tcpForwarderPodImage(c.otlpTLSAddr), "als": tcpForwarderPodImage(als.addr)}
	for name, image := range images {
		all[name] = image
	}
	return fake.Start(t, fake.Options{
		Manifests:  collectorManifests + telemetry,
		MeshConfig: extensionProviders,
		Images:     all,
	}), c, als
}

// tracingTelemetry returns a Telemetry resource that traces all requests to
// service, in the default namespace, with provider.
func tracingTelemetry(service, provider string) string {
	return `
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: ` + service + `}
spec:
  targetRefs: [{kind: Service, group: "", name: ` + service + `}]
  tracing:
  - providers: [{name: ` + provider + `}]
    randomSamplingPercentage: 100
    customTags: {zone: {literal: {value: blue}}, user: {header: {name: x-user, defaultValue: nobody}}}
`
}

func replaceAll(text string, pairs ...string) string {
	return strings.NewReplacer(pairs...).Replace(text)
}
