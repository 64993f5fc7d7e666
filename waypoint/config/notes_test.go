package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

func TestOnlyMistakesInFormatsAreInvalid(t *testing.T) {
	for text, want := range map[string]bool{
		"100%":                  true,
		"100% is not supported": true,
		"%TYPO%":                true,
		"%REQ%":                 true,
		"%CEL(1 +)%":            true,
		"%TLS_JA3_FINGERPRINT%": false,
	} {
		var notes []Note
		report := func(warning string) { notes = append(notes, newNote(warning)) }
		testutil.Must(format.Compile(text, format.Options{Partial: true, Report: report}))
		if len(notes) != 1 || notes[0].Invalid != want {
			t.Errorf("%s: notes = %+v, want one with Invalid = %v", text, notes, want)
		}
	}
}

func TestMissingCollectorIsReportedOnlyWhileItIsMissing(t *testing.T) {
	ch := yamlChain{options: `tracing: {provider: {name: z, typed_config: {@envoy.config.trace.v3.ZipkinConfig,
		collector_cluster: zipkin, collector_endpoint: /spans}}},`}
	c := New(fakeOptions())
	for _, want := range []int{1, 0, 1} {
		p := yamlProxy{chains: []yamlChain{ch, ch}}
		if want == 0 {
			p.resources = `{@envoy.config.cluster.v3.Cluster, name: zipkin},`
		}
		if _, report := p.pushTo(t, c); len(invalidNotes(report)) != want {
			t.Errorf("with %q: notes = %v, want %d", p.resources, report.Notes, want)
		}
	}
}

func TestUnavailableTLSParametersAreReported(t *testing.T) {
	p := oneChain(yamlChain{})
	p.cluster = `transport_socket: {name: tls, typed_config: {@envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext,
		common_tls_context: {tls_params: {cipher_suites: ["[AES128-SHA|TYPO]", AES256-SHA], ecdh_curves: [P-256, P-224]}}}},`
	_, report := p.pushTo(t, New(fakeOptions()))
	n := report.Notes
	if len(n) != 2 || !strings.Contains(n[0].Text, `"TYPO"`) || !strings.Contains(n[1].Text, `"P-224"`) {
		t.Fatalf("notes = %v, want one for the cipher suite and one for the curve", n)
	}
	if !n[0].Invalid || n[1].Invalid {
		t.Errorf("notes = %+v, want only the cipher suite to be invalid", n)
	}
}

func TestUnusableTLSParametersFailClosed(t *testing.T) {
	const endpoint = `load_assignment: {cluster_name: c, endpoints: [{lb_endpoints: [
		{endpoint: {address: {socket_address: {address: 10.0.0.1, port_value: 80}}}}]}]},`
	for params, unusable := range map[string]bool{
		`cipher_suites: [HIGH]`:                         true,
		`cipher_suites: ["AES128-SHA:AES256-SHA"]`:      false,
		`cipher_suites: [TLS_RSA_WITH_AES_128_CBC_SHA]`: false,
		`cipher_suites: ["HIGH:!3DES"]`:                 true,
		`cipher_suites: [HIGH, AES128-SHA]`:             false,
		`ecdh_curves: [P-224]`:                          true,

		`tls_minimum_protocol_version: TLSv1_3, tls_maximum_protocol_version: TLSv1_2`: true,
		`tls_minimum_protocol_version: TLSv1_3, cipher_suites: [HIGH]`:                 false,
	} {
		socket := `transport_socket: {name: tls, typed_config: {@envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext,
			common_tls_context: {tls_params: {` + params + `}}}},`
		for _, c := range []struct {
			name, cluster string
			want          bool
		}{
			{"only socket", socket, unusable},
			{"selected socket", endpoint + `transport_socket_matches: [{` + socket + ` name: m}],`, unusable},
			{"unused socket", endpoint + `transport_socket_matches: [{` + socket + ` name: m, match: {a: b}}],`, false},
		} {
			p := oneChain(yamlChain{})
			p.cluster = c.cluster
			_, report := p.pushTo(t, New(fakeOptions()))
			if failed := report.FailClosedResources; (len(failed) > 0) != c.want {
				t.Errorf("%s with %s: failing closed: %v, want any: %v", c.name, params, failed, c.want)
			}
		}
	}
}

// The expected values are those of Envoy 1.40 with --mode validate.
func TestOnlyCiphersThatEnvoyRejectsAreInvalid(t *testing.T) {
	for entry, want := range map[string]bool{
		"AES128-SHA:!AES256-SHA":       false,
		"!3DES":                        false,
		"-AES256-SHA":                  false,
		"ECDHE+AESGCM":                 false,
		"@STRENGTH":                    false,
		"HIGH":                         false,
		"TLS_PSK_WITH_AES_128_CBC_SHA": false,
		"AES128-SHA,AES256-SHA":        true,
		"AES128-SHA AES256-SHA":        true,
		"MD5":                          true,
	} {
		params := &tlsv3.TlsParameters{CipherSuites: []string{"AES128-SHA", entry}}
		notes := textNotes(identity.TLSWarnings(&tlsv3.CommonTlsContext{TlsParams: params}))
		if len(notes) != 1 || notes[0].Invalid != want {
			t.Errorf("%s: notes = %+v, want one with Invalid = %v", entry, notes, want)
		}
	}
}

func TestReportOmitsInvalidHeaderValue(t *testing.T) {
	for _, value := range []string{
		"Bearer SECRET%", "SECRET%3d%3d", "a%2FSECRET%3D", "ab%SECRET42%cd", "Basic %A9SECRET%C3", "!%A(SECRET)%",
	} {
		_, report := oneChain(yamlChain{routes: `{match: {path: /a}, route: {cluster: c},
			request_headers_to_add: [{header: {key: authorization, value: "` + value + `"}}]},`}).pushTo(t, New(fakeOptions()))
		if text := fmt.Sprint(report); strings.Contains(text, "SECRET") || !strings.Contains(text, configwarning.StrayPercent) {
			t.Errorf("%s: report = %s, want the mistake without the value", value, text)
		}
	}
}
