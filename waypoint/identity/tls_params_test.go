package identity

import (
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
	"testing"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestCompileTLSParams verifies the versions, curves and cipher suites, or the
// error, that each tls_params value produces.
func TestCompileTLSParams(t *testing.T) {
	for _, c := range []struct {
		params         string
		server, client string
	}{
		{`{}`, "1.2-1.3 [X25519MLKEM768 X25519 CurveP256] []", "1.2-1.2 [X25519MLKEM768 X25519 CurveP256] []"},
		{
			`{"tls_minimum_protocol_version":"TLSv1_3"}`, "1.3-1.3 [X25519MLKEM768 X25519 CurveP256] []",
			"1.3-1.3 [X25519MLKEM768 X25519 CurveP256] []",
		},
		{
			`{"tls_maximum_protocol_version":"TLSv1_3"}`, "1.2-1.3 [X25519MLKEM768 X25519 CurveP256] []",
			"1.2-1.3 [X25519MLKEM768 X25519 CurveP256] []",
		},
		{
			`{"tls_minimum_protocol_version":"TLSv1_1"}`, "1.1-1.3 [X25519MLKEM768 X25519 CurveP256] []",
			"1.1-1.2 [X25519MLKEM768 X25519 CurveP256] []",
		},
		{
			`{"tls_minimum_protocol_version":"TLSv1_3","tls_maximum_protocol_version":"TLSv1_2"}`, "above the maximum",
			"above the maximum",
		},
		{`{"ecdh_curves":["P-384","X448"]}`, "1.2-1.3 [CurveP384] []", "1.2-1.2 [CurveP384] []"},
		{`{"ecdh_curves":["X448"]}`, "ecdh_curves: none of", "ecdh_curves: none of"},
		{`{"cipher_suites":["[ECDHE-RSA-AES128-GCM-SHA256|ECDHE-RSA-CHACHA20-POLY1305]","PSK-AES128-CBC-SHA"]}`,
			"1.2-1.3 [X25519MLKEM768 X25519 CurveP256] [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 " +
				"TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256]",
			"1.2-1.2 [X25519MLKEM768 X25519 CurveP256] [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 " +
				"TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256]"},
		{
			`{"cipher_suites":["AES128-SHA"]}`, "1.2-1.3 [X25519MLKEM768 X25519 CurveP256] [TLS_RSA_WITH_AES_128_CBC_SHA]",
			"1.2-1.2 [X25519MLKEM768 X25519 CurveP256] [TLS_RSA_WITH_AES_128_CBC_SHA]",
		},
		{`{"cipher_suites":["PSK-AES128-CBC-SHA"]}`, "cipher_suites: none of", "cipher_suites: none of"},
		// The list applies only to TLS 1.2.
		{
			`{"cipher_suites":["PSK-AES128-CBC-SHA"],"tls_minimum_protocol_version":"TLSv1_3"}`,
			"1.3-1.3 [X25519MLKEM768 X25519 CurveP256] []", "1.3-1.3 [X25519MLKEM768 X25519 CurveP256] []",
		},
		{
			`{"cipher_suites":["ECDHE-RSA-AES128-GCM-SHA256","ECDHE-RSA-CHACHA20-POLY1305"],"compliance_policies":["FIPS_202205"]}`,
			"1.2-1.3 [CurveP256 CurveP384] [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]",
			"1.2-1.2 [CurveP256 CurveP384] [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]",
		},
		{
			`{"tls_minimum_protocol_version":"TLSv1_0","tls_maximum_protocol_version":"TLSv1_1","compliance_policies":["FIPS_202205"]}`, "requires TLS 1.2", "requires TLS 1.2",
		},
	} {
		p := testutil.FromJSON(t, &tlsv3.TlsParameters{}, c.params)
		for server, want := range map[bool]string{true: c.server, false: c.client} {
			out, err := compileTLSParams(p, server)
			got := fmt.Sprint(err)
			if err == nil {
				if slices.Equal(out.cipherSuites, defaultCipherSuites) {
					out.cipherSuites = nil
				}
				suites := make([]string, len(out.cipherSuites))
				for i, id := range out.cipherSuites {
					suites[i] = tls.CipherSuiteName(id)
				}
				version := func(v uint16) string { return strings.TrimPrefix(tls.VersionName(v), "TLS ") }
				got = fmt.Sprintf("%s-%s %v %v", version(out.minVersion), version(out.maxVersion), out.curves, suites)
			}
			if (err == nil && got != want) || !strings.Contains(got, want) {
				t.Errorf("%s, server %v: %s, want %s", c.params, server, got, want)
			}
		}
	}
}
