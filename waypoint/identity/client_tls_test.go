package identity

import (
	"crypto/tls"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestUpstreamSessionResumption verifies which connections resume a session, and
// that a resumed one is still verified.
func TestUpstreamSessionResumption(t *testing.T) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		ca := newTestCA(t, "mesh", nil)
		store := newWorkloadStore(t, ca, waypointID)
		const common = `"common_tls_context": {"tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
			"tls_certificate_sds_secret_configs": [{"name": "default"}], "validation_context_sds_secret_config": {"name": "ROOTCA"}}`
		client := testutil.Must(store.ClientTLS(parseUpstreamContext(t, `{`+common+`}`)))
		server := &tls.Config{
			Certificates: []tls.Certificate{testutil.Must(tls.X509KeyPair(ca.issue(t, leafSpec{dns: []string{"a.example"}})))},
			ClientAuth:   tls.RequireAnyClientCert,
			MaxVersion:   version,
		}
		check := func(when, key string, want bool) {
			t.Helper()
			_, conn, _, err := runHandshake(t, server, client.Config(ConnOptions{SNI: "a.example", SessionKey: key}))
			testutil.NoError(t, err)
			if got := conn.ConnectionState().DidResume; got != want {
				t.Errorf("%s, %s: DidResume = %v, want %v", tls.VersionName(version), when, got, want)
			}
		}
		check("first connection", "a", false)
		check("second connection", "a", true)
		check("another endpoint", "b", false)
		check("no key", "", false)
		check("no key again", "", false)
		check("after other endpoints", "a", true)

		testutil.NoError(t, store.SetWorkloadCert(ca.issue(t, leafSpec{uris: []string{waypointID}})))
		check("after a rotation", "a", false)

		wrongName := ConnOptions{SNI: "a.example", SessionKey: "a", ExpectedServerNames: []string{"b.example"}}
		_, _, _, err := runHandshake(t, server, client.Config(wrongName))
		wantError(t, err, "subject alternative names")

		client = testutil.Must(store.ClientTLS(parseUpstreamContext(t, `{"max_session_keys": 0, `+common+`}`)))
		check("max_session_keys 0", "a", false)
		check("max_session_keys 0 again", "a", false)
	}
}
