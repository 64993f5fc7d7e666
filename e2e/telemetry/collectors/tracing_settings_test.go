package collectors

import (
	"encoding/hex"
	"net/http"
	"testing"

	"go.opentelemetry.io/collector/pdata/pcommon"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These manifests hold a mesh-wide tracing setting, a template for per-service
// Telemetry resources, and every kind of custom tag together with dry-run
// policies for the tagged service.
const (
	meshWideTelemetry = `
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: mesh, namespace: istio-system}
spec:
  tracing:
  - providers: [{name: zipkin}]
    randomSamplingPercentage: 100
`
	serviceTelemetryTemplate = `
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: NAME}
spec:
  targetRefs: [{kind: Service, group: "", name: NAME}]
  tracing:
  - `
	allCustomTags = `providers: [{name: otel-grpc}]
    customTags:
      literal: {literal: {value: blue}}
      header: {header: {name: X-User, defaultValue: nobody}}
      header.none: {header: {name: X-None, defaultValue: nobody}}
      environment: {environment: {name: NOBODY_SETS_THIS, defaultValue: fallback}}
      formatter: {formatter: {value: "%REQ(:METHOD)% %RESPONSE_CODE% %FILTER_STATE(downstream_peer_obj:FIELD:workload)%"}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-guests, annotations: {istio.io/dry-run: "true"}}
spec:
  targetRefs: [{kind: Service, group: "", name: tags}]
  action: DENY
  rules: [{when: [{key: "request.headers[x-role]", values: [guest]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: friends, annotations: {istio.io/dry-run: "true"}}
spec:
  targetRefs: [{kind: Service, group: "", name: tags}]
  rules: [{when: [{key: "request.headers[x-user]", values: [alice]}]}]
`
)

func TestTelemetryTracingSettings(t *testing.T) {
	t.Parallel()
	images, telemetry := map[string]fake.Image{}, meshWideTelemetry
	authority := map[string]string{}
	for i, s := range [][2]string{
		{"silent", "disableSpanReporting: true\n"},
		{"default", "customTags: {own: {literal: {value: tag}}}\n"},
		{"two", "providers: [{name: otel-http}, {name: otel-grpc}]\n"},
		{"never", "randomSamplingPercentage: 0\n"},
		{"always", "{randomSamplingPercentage: 0, useRequestIdForTraceSampling: false}\n"},
		{"tags", allCustomTags},
	} {
		name, ip := s[0], string(rune('1'+i))
		telemetry += replaceAll(serviceTemplate, "NAME", name, "ADDRESS", "10.96.8."+ip, "POD", "10.244.8."+ip) +
			replaceAll(serviceTelemetryTemplate, "NAME", name) + s[1]
		images[name] = fake.BuiltinImages["echo"]
		authority[name] = "10.96.8." + ip + ":80"
	}
	m, c, _ := startMesh(t, telemetry, images)
	const caller = "00f067aa0ba902b7"
	sendRequest := func(name string, headers ...string) (http.Header, pcommon.TraceID) {
		t.Helper()
		req, err := http.NewRequest(http.MethodGet, "http://"+name+"/", nil)
		testutil.NoError(t, err)
		var id pcommon.TraceID
		copy(id[:], "trace to "+name+"       ")
		for i := 0; i+1 < len(headers); i += 2 {
			req.Header.Set(headers[i], replaceAll(headers[i+1], "TRACE", hex.EncodeToString(id[:])))
		}
		resp, err := m.ClientPod("sleep").HTTPClient(authority[name], false).Do(req)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if resp.StatusCode != http.StatusOK {
			t.Fatalf("GET %s = %s, want 200", name, resp.Status)
		}
		return resp.Header, id
	}
	w3c, b3 := []string{"traceparent", "00-TRACE-" + caller + "-01"}, []string{"b3", "TRACE-" + caller}

	header, silent := sendRequest("silent", w3c...)
	got := header.Get("Saw-Traceparent")
	if got != "00-"+hex.EncodeToString(silent[:])+"-"+caller+"-01" || header.Get("Saw-X-B3-Traceid") != "" {
		t.Errorf("without tracing, the backend received traceparent %q and headers %q, want the caller's context "+
			"unchanged", got, header)
	}
	_, never := sendRequest("never", b3...)
	for _, s := range []struct {
		name string
		as   []string
	}{{"default", b3}, {"two", w3c}, {"always", b3}} {
		_, id := sendRequest(s.name, s.as...)
		span := c.waitForTrace(t, id, 1)[0]
		if span.ParentSpanID().String() != caller || span.Name() != s.name+".default.svc.cluster.local:80/*" {
			t.Errorf("%s: span %q has parent %s, want the Service's name and parent %v",
				s.name, span.Name(), span.ParentSpanID(), caller)
		}
		if got := span.attribute("own"); (got == "tag") != (s.name == "default") {
			t.Errorf(`%s: tag "own" = %q, want it only on the default Service`, s.name, got)
		}
	}
	_, id := sendRequest("tags", append(w3c, "X-User", "alice", "X-Role", "guest")...)
	span := c.waitForTrace(t, id, 1)[0]
	for tag, want := range map[string]string{
		"literal": "blue", "header": "alice", "header.none": "nobody", "environment": "fallback",
		"formatter": "GET 200 sleep",
		"istio.authorization.dry_run.deny_policy.name":    "ns[default]-policy[no-guests]-rule[0]",
		"istio.authorization.dry_run.deny_policy.result":  "denied",
		"istio.authorization.dry_run.allow_policy.name":   "ns[default]-policy[friends]-rule[0]",
		"istio.authorization.dry_run.allow_policy.result": "allowed",
		"istio.mesh_id": "cluster.local", "istio.source_workload": "sleep", "istio.destination_workload": "tags",
	} {
		if got := span.attribute(tag); got != want {
			t.Errorf("%s is %q, want %q", tag, got, want)
		}
	}
	// Any span of these two traces would have used the same exporter as the
	// span of "default", and would have arrived no later.
	for _, s := range c.allSpans() {
		if s.TraceID() == silent || s.TraceID() == never {
			t.Errorf("got span %q, want none for an untraced request", s.Name())
		}
	}
}
