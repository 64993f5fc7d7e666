package fake

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// An authzPolicyFieldCase is an attribute that an AuthorizationPolicy can
// match. It has one value that matches requests from the pod sleep and one that
// does not.
type authzPolicyFieldCase struct {
	// name is the policy field or, if it contains brackets or a dot, the key of
	// a condition.
	name                            string
	matchingValue, nonMatchingValue string // YAML lists; VIP is the service address
	httpOnly                        bool   // applies only to HTTP requests
	tlsOnly                         bool   // applies only to TLS connections
	// addressMatchedBehindGateway specifies which address matchingValue covers
	// when a gateway forwards a client's request: "peer" for the pod's address,
	// or "client" for the address in x-forwarded-for.
	addressMatchedBehindGateway string
}

const (
	podCIDR            = "[10.244.1.0/24]"
	externalClientCIDR = "[192.0.2.0/24]" // behind the gateway
	unrelatedCIDR      = "[198.51.100.0/24]"
	servicePorts       = `["80", "81", "90", "443"]`
)

var policyAttributes = []authzPolicyFieldCase{
	{
		name:             "principals",
		matchingValue:    "[cluster.local/ns/default/sa/sleep]",
		nonMatchingValue: "[cluster.local/ns/default/sa/curl]",
	},
	{name: "namespaces", matchingValue: "[default]", nonMatchingValue: "[other]"},
	{name: "serviceAccounts", matchingValue: "[default/sleep]", nonMatchingValue: "[default/curl]"},
	{name: "ipBlocks", matchingValue: podCIDR, nonMatchingValue: unrelatedCIDR},
	{name: "remoteIpBlocks", matchingValue: podCIDR, nonMatchingValue: unrelatedCIDR, addressMatchedBehindGateway: "peer"},
	{
		name:                        "remoteIpBlocks",
		matchingValue:               externalClientCIDR,
		nonMatchingValue:            unrelatedCIDR,
		addressMatchedBehindGateway: "client",
	},
	{name: "hosts", matchingValue: "[shop.example]", nonMatchingValue: "[other.example]", httpOnly: true},
	{name: "ports", matchingValue: servicePorts, nonMatchingValue: `["70"]`},
	{name: "methods", matchingValue: "[GET]", nonMatchingValue: "[POST]", httpOnly: true},
	{name: "paths", matchingValue: "[/a/b]", nonMatchingValue: "[/a]", httpOnly: true},
	{name: "request.headers[x-team]", matchingValue: "[web]", nonMatchingValue: "[shop]", httpOnly: true},
	{
		name:             "request.headers[:authority]",
		matchingValue:    "[shop.example]",
		nonMatchingValue: "[other.example]",
		httpOnly:         true,
	},
	{
		name:             "request.headers[:authority]",
		matchingValue:    "[SHOP.example]",
		nonMatchingValue: "[OTHER.example]",
		httpOnly:         true,
	},
	{name: "source.ip", matchingValue: podCIDR, nonMatchingValue: unrelatedCIDR},
	{name: "remote.ip", matchingValue: podCIDR, nonMatchingValue: unrelatedCIDR, addressMatchedBehindGateway: "peer"},
	{
		name:                        "remote.ip",
		matchingValue:               externalClientCIDR,
		nonMatchingValue:            unrelatedCIDR,
		addressMatchedBehindGateway: "client",
	},
	{name: "source.namespace", matchingValue: "[default]", nonMatchingValue: "[other]"},
	{
		name:             "source.principal",
		matchingValue:    "[cluster.local/ns/default/sa/sleep]",
		nonMatchingValue: "[cluster.local/ns/default/sa/curl]",
	},
	{name: "destination.ip", matchingValue: "[VIP]", nonMatchingValue: unrelatedCIDR},
	{name: "destination.port", matchingValue: servicePorts, nonMatchingValue: `["70"]`},
	{name: "connection.sni", matchingValue: "[shop.example]", nonMatchingValue: "[other.example]", tlsOnly: true},
}

// buildPolicyRuleYAML returns a policy rule, as YAML, that matches the
// attribute against value. If negated is true, the rule matches any other
// value.
func (a *authzPolicyFieldCase) buildPolicyRuleYAML(value string, negated bool) string {
	name := a.name
	switch {
	case strings.Contains(name, "."):
		field := "values"
		if negated {
			field = "notValues"
		}
		return fmt.Sprintf(`{when: [{key: "%s", %s: %s}]}`, name, field, value)
	case negated:
		name = "not" + strings.ToUpper(name[:1]) + name[1:]
	}
	if a.httpOnly || a.name == "ports" {
		return fmt.Sprintf("{to: [{operation: {%s: %s}}]}", name, value)
	}
	return fmt.Sprintf("{from: [{source: {%s: %s}}]}", name, value)
}

// trafficKinds lists the kinds of traffic that the test sends, each with its
// service port.
var trafficKinds = []struct {
	name string
	port int
	h2   bool
}{
	{"HTTP/1.1", 80, false}, {"HTTP/2", 81, true}, {"TCP", 90, false}, {"TLS", 443, false},
	// These have x-forwarded-for, from a gateway and from an ordinary pod.
	{"gateway", 80, false}, {"forged", 80, false},
}

// gatewayPod has the identity and the address range of the pod sleep.
const gatewayPod = `
apiVersion: v1
kind: Pod
metadata:
  name: gateway
  labels: {istio: ingressgateway, istio.io/dataplane-mode: none}
spec: {serviceAccountName: sleep}
status: {podIP: 10.244.1.9}
`

// A serviceTestingOnePolicyField is a Service with a single policy on one
// attribute.
type serviceTestingOnePolicyField struct {
	authzPolicyFieldCase
	// isDenyPolicy selects the action DENY. negated selects the not-form of the
	// field. usesMatchingValue selects matchingValue over nonMatchingValue.
	isDenyPolicy, usesNegatedField, usesMatchingValue bool
	serviceIP                                         string
}

func (f *serviceTestingOnePolicyField) String() string {
	action, value := "ALLOW", f.nonMatchingValue
	if f.isDenyPolicy {
		action = "DENY"
	}
	if f.usesMatchingValue {
		value = f.matchingValue
	}
	return action + " " + f.buildPolicyRuleYAML(value, f.usesNegatedField)
}

// shouldAllowTrafficKind reports whether the service's policy should allow
// traffic of the given kind.
func (f *serviceTestingOnePolicyField) shouldAllowTrafficKind(kind string) bool {
	if kind == "forged" {
		return f.shouldAllowTrafficKind("gateway") && f.shouldAllowTrafficKind("HTTP/1.1")
	}
	if f.httpOnly && (kind == "TCP" || kind == "TLS") {
		// istiod drops an HTTP condition from a DENY policy, and the whole rule
		// from an ALLOW policy.
		return false
	}
	matches := f.usesMatchingValue && (!f.tlsOnly || kind == "TLS")
	behind := kind == "gateway"
	if f.addressMatchedBehindGateway == "client" || (behind && f.addressMatchedBehindGateway == "peer") {
		matches = matches && behind == (f.addressMatchedBehindGateway == "client")
	}
	return (matches != f.usesNegatedField) != f.isDenyPolicy
}

// TestDecisionsForEveryPolicyAttribute verifies the decision for every policy
// attribute with every kind of traffic. Each service has one policy on one
// attribute.
func TestDecisionsForEveryPolicyAttribute(t *testing.T) {
	var services []*serviceTestingOnePolicyField
	manifests := []string{gatewayPod}
	for _, a := range policyAttributes {
		for form := range 8 {
			f := &serviceTestingOnePolicyField{
				authzPolicyFieldCase: a,
				isDenyPolicy:         form&1 != 0,
				usesNegatedField:     form&2 != 0,
				usesMatchingValue:    form&4 != 0,
			}
			n := len(services)
			f.serviceIP = fmt.Sprintf("10.97.%d.%d", n/200, n%200+1)
			f.matchingValue = strings.ReplaceAll(f.matchingValue, "VIP", f.serviceIP)
			services = append(services, f)
			action, rule, _ := strings.Cut(f.String(), " ")
			manifests = append(manifests, fmt.Sprintf(`
apiVersion: v1
kind: Service
metadata: {name: s%d}
spec:
  clusterIP: %s
  selector: {app: echo, version: v1}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: http2, port: 81, targetPort: 8080}
  - {name: tcp, port: 90, targetPort: 8080}
  - {name: tls, port: 443, targetPort: 8080}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: p%d}
spec:
  targetRefs: [{kind: Service, group: "", name: s%d}]
  action: %s
  rules: [%s]
`, n, f.serviceIP, n, n, action, rule))
		}
	}
	m := Start(t, Options{Manifests: strings.Join(manifests, "---")})
	for _, problem := range unsupportedConfigProblems(m.Waypoint.ConfigReport()) {
		t.Errorf("unexpected unsupported configuration: %s", problem)
	}
	for _, kind := range trafficKinds {
		t.Run(strings.ReplaceAll(kind.name, "/", ""), func(t *testing.T) {
			from := m.ClientPod("sleep")
			if kind.name == "gateway" {
				from = m.ClientPod("gateway")
			}
			// Use a new connection for each subtest, because the proxy closes a
			// connection that resets too many tunnels in a short time.
			defer from.hbonePool.Close()
			for _, g := range services {
				passed, err := checkTrafficReachesApp(from, fmt.Sprintf("%s:%d", g.serviceIP, kind.port), kind.name, kind.h2)
				if err != nil || passed != g.shouldAllowTrafficKind(kind.name) {
					t.Errorf("%s: allowed = %v, want %v (error: %v)", g, passed, !passed, err)
				}
			}
		})
	}
}

// checkTrafficReachesApp sends traffic of the given kind to addr and reports
// whether it reaches the application.
func checkTrafficReachesApp(from *Pod, addr, kind string, h2 bool) (bool, error) {
	if kind == "TCP" {
		c, err := from.OpenTunnel(context.Background(), addr)
		if err != nil {
			return false, nil // reset before the 200 was seen
		}
		defer func() { _ = c.Close() }()
		_ = c.SetDeadline(time.Now().Add(10 * time.Second))
		_, _ = io.WriteString(c, "x") // an error shows up in the next read
		n, _ := c.Read(make([]byte, 1))
		return n > 0, nil
	}
	c := from.HTTPClient(addr, h2)
	defer c.CloseIdleConnections()
	c.Transport.(*http.Transport).TLSClientConfig = &tls.Config{
		InsecureSkipVerify: true, // the application's test certificate
		ServerName:         "shop.example",
	}
	scheme := "http"
	if kind == "TLS" {
		scheme = "https"
	}
	r, err := http.NewRequest(http.MethodGet, scheme+"://shop.example/a/b", nil)
	if err != nil {
		return false, err
	}
	r.Header.Set("X-Team", "web")
	if kind == "gateway" || kind == "forged" {
		r.Header.Set("X-Forwarded-For", "192.0.2.7")
	}
	resp, err := c.Do(r)
	if err != nil {
		if kind == "TLS" {
			return false, nil // denied by closing the connection
		}
		return false, err
	}
	_, _ = io.Copy(io.Discard, resp.Body)
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusForbidden {
		return false, fmt.Errorf("status = %d, want 200 or 403", resp.StatusCode)
	}
	return resp.StatusCode == http.StatusOK, nil
}
