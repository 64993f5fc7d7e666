//go:build lab

package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/lab"
)

// ingressGatewayManifest defines the ingress gateway that Istio's tests look up
// by name and labels. Its listener is never used; the tests configure other
// listeners on the ports of the Service.
const ingressGatewayManifest = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: istio-ingressgateway
  namespace: istio-system
  annotations: {gateway.istio.io/name-override: istio-ingressgateway}
spec:
  gatewayClassName: istio
  infrastructure: {labels: {istio: ingressgateway}}
  listeners: [{name: unused, port: 15443, protocol: HTTP, hostname: unused.example}]
`

const ingressServiceManifest = `
apiVersion: v1
kind: Service
metadata: {name: istio-ingressgateway, namespace: istio-system}
spec:
  ports: [{name: http2, port: 80}, {name: https, port: 443}, {name: tcp, port: 31400}]
`

// startIngress deploys the ingress gateway.
func startIngress(ctx context.Context, t *testing.T, l *lab.Lab) {
	if err := l.Apply(ctx, ingressGatewayManifest); err != nil {
		t.Fatal(err)
	}
	ingressPodIP(ctx, t, l)
	if err := l.Apply(ctx, ingressServiceManifest); err != nil {
		t.Fatal(err)
	}
}

// ingressPodIP waits until the ingress gateway is ready.
func ingressPodIP(ctx context.Context, t *testing.T, l *lab.Lab) string {
	pods, err := l.WaitForReadyPods(ctx, "istio-system", "istio=ingressgateway", 1, 2*time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return pods[0].Status.PodIP
}

// publishIngressPod publishes the IP of the ingress gateway's pod as its load
// balancer address, for a lab that has no load balancers.
func publishIngressPod(ctx context.Context, t *testing.T, l *lab.Lab) {
	out, err := l.RunShellCommand(ctx,
		fmt.Sprintf(`kubectl patch service -n istio-system istio-ingressgateway --subresource=status --type=merge -p '{"status":{"loadBalancer":{"ingress":[{"ip":%q}]}}}'`, ingressPodIP(ctx, t, l)))
	if err != nil {
		t.Fatalf("kubectl patch failed: %v: %s", err, out)
	}
}
