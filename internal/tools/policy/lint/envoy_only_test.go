package lint_test

import (
	"fmt"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// meshWithWaypoints has the Services cart and orders, whose waypoints have the same
// names. Only that of cart runs gowaypoint.
const meshWithWaypoints = `{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, spec: {gatewayClassName: istio-waypoint},
 metadata: {name: cart, namespace: shop, annotations: {sidecar.istio.io/proxyImage: "registry.example/gowaypoint/waypoint:0.1.0"}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: orders, namespace: shop}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop, labels: {istio.io/use-waypoint: cart}},
 spec: {clusterIP: 10.96.0.1, selector: {app: cart}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: orders, namespace: shop, labels: {istio.io/use-waypoint: orders}},
 spec: {ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}}}
---
`

func denyPolicy(attachment, rule string) string {
	return fmt.Sprintf(`{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p, namespace: shop},
 spec: {%s, action: DENY, rules: [%s]}}`, attachment, rule)
}

func TestFindingsAboutEnvoyAreNotesOnGowaypoint(t *testing.T) {
	const cart, orders = `{group: "", kind: Service, name: cart}`, `{group: "", kind: Service, name: orders}`
	var cases []verdictCase
	for id, rule := range map[string]string{
		"path-bypass":       `{to: [{operation: {paths: ["/admin*"]}}]}`,
		"host-port":         `{to: [{operation: {hosts: [admin.example]}}]}`,
		"ip-at-waypoint":    `{from: [{source: {ipBlocks: [10.244.1.2]}}]}`,
		"forwarded-address": `{from: [{source: {remoteIpBlocks: [203.0.113.0/24]}}]}`,
	} {
		for targets, want := range map[string]lint.Severity{cart: lint.Info, orders: lint.Warning, cart + ", " + orders: lint.Warning} {
			input := meshWithWaypoints + denyPolicy("targetRefs: ["+targets+"]", rule)
			cases = append(cases, verdictCase{input: input, rule: id, want: want})
		}
	}
	checkVerdicts(t, cases)
}

func TestPodsMayDenyByTheirOwnAddress(t *testing.T) {
	var cases []verdictCase
	for rule, want := range map[string]lint.Severity{
		`{when: [{key: destination.ip, values: [10.9.0.0/16]}]}`:                                        "",
		`{when: [{key: destination.ip, values: [10.96.0.1]}]}`:                                          lint.Warning,
		`{when: [{key: destination.ip, values: [10.96.0.0/16]}]}`:                                       lint.Warning,
		`{when: [{key: destination.ip, values: [10.9.0.0/16]}], to: [{operation: {notPorts: ["80"]}}]}`: lint.Warning,
	} {
		input := meshWithWaypoints + denyPolicy("selector: {matchLabels: {app: cart}}", rule)
		cases = append(cases, verdictCase{input: input, rule: "selector-behind-waypoint", want: want})
	}
	checkVerdicts(t, cases)
}
