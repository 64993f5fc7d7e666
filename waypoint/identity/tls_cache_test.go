package identity

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestUnusedTLSContextExpiresAfterAnHour verifies that a TLS context is
// compiled once per cache key and is kept for an hour after its last use.
// Errors are not cached.
func TestUnusedTLSContextExpiresAfterAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &ContextCache{SecretStore: NewStore(StoreOptions{})}
		client := func(key string) *ClientContext {
			return testutil.Must(c.GetOrCompileClientContext(key, parseUpstreamContext(t, `{}`)))
		}
		_, err := c.GetOrCompileClientContext("used", parseUpstreamContext(t, `{"auto_sni_san_validation": true}`))
		wantError(t, err, "requires a validation context")
		used, idle := client("used"), client("idle")
		if used == nil || used == idle {
			t.Fatal("two keys share a context, want one each")
		}
		time.Sleep(time.Hour)
		client("new") // adding a context evicts idle ones
		if client("used") != used {
			t.Error("a context was evicted within an hour of use, want it kept")
		}
		time.Sleep(time.Second)
		client("newer")
		if client("used") != used || client("idle") == idle {
			t.Error("after an hour only the context in use should be left")
		}

		hbone := parseDownstreamContext(t, `{`+hboneCommonContextJSON+`, "require_client_certificate": true}`)
		first, again := testutil.Must(c.Server("used", hbone)), testutil.Must(c.Server("used", hbone))
		if first == nil || first != again {
			t.Error("Server() returned different contexts for one key, want it cached")
		}
	})
}

// TestWaitForSecrets verifies that a handshake waits up to five seconds for
// secrets that arrive after their configuration, and continues as soon as they
// arrive.
func TestWaitForSecrets(t *testing.T) {
	const before, never = 0, time.Hour
	for name, c := range map[string]struct {
		certificate, roots, waits time.Duration
		err                       string
	}{
		"both are there":       {before, before, 0, ""},
		"one after the other":  {time.Second, 3 * time.Second, 3 * time.Second, ""},
		"both at once":         {time.Second, time.Second, time.Second, ""},
		"the roots never come": {4 * time.Second, never, 5 * time.Second, `secret "ROOTCA" is not ready`},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca, s := newTestCA(t, "mesh", nil), NewStore(StoreOptions{})
				server := newHBONEServerContext(t, s)
				chain, key := ca.issue(t, leafSpec{uris: []string{waypointID}})
				defer time.AfterFunc(c.certificate, func() {
					testutil.Must(0, s.SetWorkloadCert(chain, key))
				}).Stop()
				defer time.AfterFunc(c.roots, func() { testutil.Must(0, s.SetTrustAnchors(ca.pem)) }).Stop()
				synctest.Wait()
				start := time.Now()
				wantError(t, (&ContextCache{SecretStore: s}).WaitForSecrets(server), c.err)
				if d := time.Since(start); d != c.waits {
					t.Errorf("waited %v, want %v", d, c.waits)
				}
				if len(s.subscribers) > 0 {
					t.Error("a subscriber remains after the wait, want none")
				}
			})
		})
	}
}

// TestTLSContextUsesEnvoyDefaults verifies that a context without tls_params
// uses Envoy's TLS versions, no session resumption and full-size records.
func TestTLSContextUsesEnvoyDefaults(t *testing.T) {
	s := NewStore(StoreOptions{})
	server := testutil.Must(s.ServerTLS(parseDownstreamContext(t,
		`{"common_tls_context": {"tls_certificate_sds_secret_configs": [{"name": "default"}],
		"validation_context_sds_secret_config": {"name": "ROOTCA"}, "alpn_protocols": ["h2"]}, "require_client_certificate": true}`)))
	client := testutil.Must(s.ClientTLS(parseUpstreamContext(t, `{}`)))
	for most, cfg := range map[uint16]*tls.Config{
		tls.VersionTLS13: server.Config(), tls.VersionTLS12: client.Config(ConnOptions{}),
	} {
		if cfg.MinVersion != tls.VersionTLS12 {
			t.Errorf("config for up to %s: MinVersion = %s, want TLS 1.2",
				tls.VersionName(most), tls.VersionName(cfg.MinVersion))
		}
		if cfg.MaxVersion != most {
			t.Errorf("config for up to %s: MaxVersion = %#x, want %#x", tls.VersionName(most), cfg.MaxVersion, most)
		}
		if !cfg.SessionTicketsDisabled {
			t.Errorf("config for up to %s: SessionTicketsDisabled = false, want true", tls.VersionName(most))
		}
		if !cfg.DynamicRecordSizingDisabled {
			t.Errorf("config for up to %s: DynamicRecordSizingDisabled = false, want true", tls.VersionName(most))
		}
	}
	for _, name := range []string{WorkloadSecret, TrustBundleSecretName} {
		if !findSecretStatus(s, name).Warming {
			t.Errorf("secret %s is not warming, want it warming", name)
		}
	}
}

const fipsParamsJSON = `"tls_params": {"compliance_policies": ["FIPS_202205"]}`

// TestCompliancePolicyCipherSuites verifies that FIPS_202205 offers the four
// AES-GCM suites with ECDHE.
func TestCompliancePolicyCipherSuites(t *testing.T) {
	cfg := testutil.Must(NewStore(StoreOptions{}).ClientTLS(parseUpstreamContext(t,
		`{"common_tls_context": {`+fipsParamsJSON+`}}`))).Config(ConnOptions{})
	want := []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	}
	if !slices.Equal(cfg.CipherSuites, want) {
		t.Errorf("CipherSuites = %x, want %x", cfg.CipherSuites, want)
	}
}

// TestClientContextVerifiesServer verifies that an upstream TLS context accepts
// or rejects a server based on the state of the completed handshake.
func TestClientContextVerifiesServer(t *testing.T) {
	ca := newTestCA(t, "web", nil)
	s := NewStore(StoreOptions{})
	shown := ca.issueChain(t, leafSpec{dns: []string{"a.example"}})
	trusted := `"validation_context": {"trusted_ca": {"inline_string": ` + quoteJSON(ca.pem) + `}}`
	otherName := `"validation_context": {"trusted_ca": {"inline_string": ` + quoteJSON(ca.pem) +
		`}, "match_subject_alt_names": [{"exact": "b.example"}]}`
	pinned := fmt.Sprintf(`"validation_context": {"verify_certificate_hash": ["%x"]}`, sha256.Sum256(shown[0].Raw))
	const bySNI = `, "auto_sni_san_validation": true`
	for name, c := range map[string]struct {
		common, rest string
		o            ConnOptions
		none         bool // the server presents no certificate
		err          string
	}{
		"by its root": {common: trusted},
		"by its hash": {common: pinned},
		"by another hash": {
			common: `"validation_context": {"verify_certificate_hash": ["` + strings.Repeat("0", 64) + `"]}`,
			err:    "pinned certificate",
		},
		"by another key": {
			common: `"validation_context": {"verify_certificate_spki": ["` + strings.Repeat("A", 43) + `="]}`,
			err:    "pinned certificate",
		},
		"without a certificate": {
			common: trusted,
			none:   true,
			err:    "certificate of peer rejected (no certificate): the server sent none",
		},
		"an empty context demands nothing": {common: `"validation_context": {}`, none: true},
		"a suite against the policy": {
			common: fipsParamsJSON,
			err:    "TLS_CHACHA20_POLY1305_SHA256 is not allowed",
		},
		"the SNI is not verified unasked": {common: trusted, rest: `, "sni": "b.example"`},
		"no SNI to verify":                {common: trusted, rest: bySNI},
		"no SNI, so the matchers count": {
			common: otherName,
			rest:   bySNI,
			err:    `none of ["a.example"] matches [exact "b.example"]`,
		},
		"the SNI replaces the matchers": {common: otherName, rest: bySNI, o: ConnOptions{SNI: "a.example"}},
		"the host is not the SNI unasked": {
			common: trusted,
			rest:   `, "sni": "a.example"` + bySNI,
			o:      ConnOptions{HostName: "b.example"},
		},
		"one of several hosts": {
			common: trusted,
			o:      ConnOptions{ExpectedServerNames: []string{"b.example", "a.example"}},
		},
		"a hash does not vouch for the SNI": {
			common: pinned,
			rest:   bySNI,
			o:      ConnOptions{SNI: "a.example"},
			err:    "without trusted_ca",
		},
		"a hash does not vouch for the host": {
			common: pinned,
			o:      ConnOptions{ExpectedServerNames: []string{"a.example"}},
			err:    "without trusted_ca",
		},
	} {
		t.Run(name, func(t *testing.T) {
			client := testutil.Must(s.ClientTLS(parseUpstreamContext(t,
				`{"common_tls_context": {`+c.common+`}`+c.rest+`}`)))
			cs := tls.ConnectionState{CipherSuite: tls.TLS_CHACHA20_POLY1305_SHA256, PeerCertificates: shown}
			if c.none {
				cs.PeerCertificates = nil
			}
			wantError(t, client.Config(c.o).VerifyConnection(cs), c.err)
		})
	}
}

// TestServerContextVerifiesClient verifies which clients the HBONE port accepts
// after a TLS handshake. The port's TLS configuration has no SAN matchers, and
// offers the ALPN protocol http/1.1 in addition to h2.
func TestServerContextVerifiesClient(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	compile := func(s *SecretStore, alpn string) (*ServerContext, error) {
		return s.ServerTLS(parseDownstreamContext(t,
			`{"common_tls_context": {`+fipsParamsJSON+`, "tls_certificate_sds_secret_configs": [{"name": "default"}],
			"validation_context_sds_secret_config": {"name": "ROOTCA"}, "alpn_protocols": [`+alpn+
				`]}, "require_client_certificate": true}`))
	}
	s := newWorkloadStore(t, ca, waypointID)
	_, err := compile(s, `"http/1.1"`)
	wantError(t, err, `alpn_protocols: must contain "h2"`)
	server := testutil.Must(compile(s, `"http/1.1", "h2"`))
	good := tls.ConnectionState{
		CipherSuite:        tls.TLS_AES_128_GCM_SHA256,
		NegotiatedProtocol: "h2",
		PeerCertificates:   ca.issueChain(t, leafSpec{uris: []string{clientID}}),
	}
	for want, change := range map[string]func(*tls.ConnectionState){
		"": func(*tls.ConnectionState) {},
		"not allowed by the compliance policy": func(cs *tls.ConnectionState) {
			cs.CipherSuite = tls.TLS_CHACHA20_POLY1305_SHA256
		},
		`negotiated ALPN "http/1.1"`: func(cs *tls.ConnectionState) { cs.NegotiatedProtocol = "http/1.1" },
		"the client sent none":       func(cs *tls.ConnectionState) { cs.PeerCertificates = nil },
		"this one has []": func(cs *tls.ConnectionState) {
			cs.PeerCertificates = ca.issueChain(t, leafSpec{dns: []string{"a"}})
		},
		"certificate of https://a.example rejected (identity)": func(cs *tls.ConnectionState) {
			cs.PeerCertificates = ca.issueChain(t, leafSpec{uris: []string{"https://a.example"}})
		},
	} {
		cs := good
		change(&cs)
		wantError(t, server.Config().VerifyConnection(cs), want)
	}
	// Without roots, a client is rejected at its ClientHello, and would also be
	// rejected at the end of the handshake.
	waiting := testutil.Must(compile(NewStore(StoreOptions{}), `"h2"`)).Config()
	_, err = waiting.GetConfigForClient(&tls.ClientHelloInfo{SupportedProtos: []string{"h2"}})
	wantError(t, err, `secret "ROOTCA" is not ready`)
	wantError(t, waiting.VerifyConnection(good), `secret "ROOTCA" is not ready`)
}

// TestClientCertificateSelection verifies that a client presents the first
// certificate whose key type the server supports, regardless of the CAs that
// the server lists. A client without certificates presents none.
func TestClientCertificateSelection(t *testing.T) {
	a, b := newTestCA(t, "a", nil), newTestCA(t, "b", nil)
	s := NewStore(StoreOptions{})
	client := testutil.Must(s.ClientTLS(parseUpstreamContext(t,
		`{"common_tls_context": {"tls_certificate_sds_secret_configs": [{"name": "a"}, {"name": "b"}]}}`)))
	shown := func(schemes ...tls.SignatureScheme) (*tls.Certificate, error) {
		return client.Config(ConnOptions{}).GetClientCertificate(
			&tls.CertificateRequestInfo{
				Version:          tls.VersionTLS13,
				SignatureSchemes: schemes,
				AcceptableCAs:    [][]byte{b.cert.RawSubject},
			})
	}
	_, err := shown(tls.ECDSAWithP256AndSHA256)
	wantError(t, err, `secret "a" is not ready`)

	chain, key := a.issue(t, leafSpec{})
	wantError(t, s.SetXDSSecret("a", "1", newCertificateSecret("a", chain, key)), "")
	p384 := testutil.Must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))
	chain, _ = b.issue(t, leafSpec{key: p384.Public()})
	key = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: testutil.Must(x509.MarshalPKCS8PrivateKey(p384))})
	wantError(t, s.SetXDSSecret("b", "1", newCertificateSecret("b", chain, key)), "")
	for want, schemes := range map[string][]tls.SignatureScheme{
		"a": {tls.ECDSAWithP256AndSHA256, tls.ECDSAWithP384AndSHA384}, "b": {tls.ECDSAWithP384AndSHA384},
	} {
		if got := testutil.Must(shown(schemes...)).Leaf.Issuer.CommonName; got != want {
			t.Errorf("%v: the certificate of %s, want that of %s", schemes, got, want)
		}
	}

	without := testutil.Must(s.ClientTLS(parseUpstreamContext(t, `{}`)))
	server := &tls.Config{
		Certificates: []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
		ClientAuth:   tls.RequestClientCert,
	}
	srv, cli, _, err := runHandshake(t, server, without.Config(ConnOptions{}))
	wantError(t, err, "")
	cs := cli.ConnectionState()
	if len(srv.ConnectionState().PeerCertificates) > 0 || without.AuthenticatedPeer(&cs).LocalURISAN != "" {
		t.Error("a client without a certificate presented one, want none")
	}
}

// TestValidationContextMergesSecret verifies that a validation context from SDS
// is merged with the default validation context of a TLS context. The merge
// must happen only once per version of the secret, and must not modify the TLS
// context.
func TestValidationContextMergesSecret(t *testing.T) {
	ca := newTestCA(t, "web", nil)
	s := NewStore(StoreOptions{})
	client := testutil.Must(s.ClientTLS(parseUpstreamContext(t,
		`{"common_tls_context": {"combined_validation_context": {
		"default_validation_context": {"match_subject_alt_names": [{"exact": "context"}], "crl": {"inline_string": `+
			quoteJSON(ca.issueCRL(t))+`}},
		"validation_context_sds_secret_config": {"name": "roots"}}}}`)))
	for _, name := range []string{"first", "second"} {
		wantError(t, s.SetXDSSecret("roots", name,
			parseSecretJSON(t, `{"validation_context": {"trusted_ca": {"inline_string": `+quoteJSON(ca.pem)+`},
			"match_subject_alt_names": [{"exact": "`+name+`"}]}}`)), "")
		v := testutil.Must(client.peerVerifierSource.currentVerifier())
		if got, want := v.formatSANMatchers(), `[exact "context", exact "`+name+`"]`; got != want || len(v.crls) != 1 {
			t.Errorf("%s with %d revocation lists, want %s with one", got, len(v.crls), want)
		}
		if testutil.Must(client.peerVerifierSource.currentVerifier()) != v {
			t.Error("currentVerifier() was rebuilt for the same version, want it reused with its cache")
		}
	}
}

// TestErrorListsAllUnsupportedFields verifies that the error names every
// unsupported field, in a stable order.
func TestErrorListsAllUnsupportedFields(t *testing.T) {
	m := parseUpstreamContext(t,
		`{"common_tls_context": {"custom_handshaker": {"name": "x"}, "tls_certificate_provider_instance": {}, "tls_certificates": [{}, {}]}}`)
	unknown := []byte{0xc0, 0x3e, 0x01}
	m.GetCommonTlsContext().GetTlsCertificates()[1].ProtoReflect().SetUnknown(unknown)
	m.ProtoReflect().SetUnknown(unknown)
	_, err := NewStore(StoreOptions{}).ClientTLS(m)
	var paths []string
	for line := range strings.Lines(fmt.Sprint(err)) {
		path, _, _ := strings.Cut(line, ": ")
		paths = append(paths, strings.TrimPrefix(path, "common_tls_context."))
	}
	want := []string{
		"(unknown fields)", "custom_handshaker", "tls_certificate_provider_instance",
		"tls_certificates[1].(unknown fields)",
	}
	if !slices.Equal(paths, want) {
		t.Errorf("%v\nwant errors of the fields %q", err, want)
	}
}

// TestPeerIdentityPrefersSPIFFEURI verifies that a peer's identity is its first
// SPIFFE URI, or its first URI if it has none.
func TestPeerIdentityPrefersSPIFFEURI(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	for want, uris := range map[string][]string{
		"": nil, "https://a": {"https://a"}, "https://b": {"https://b", "https://c"},
		clientID: {"https://a", clientID, waypointID},
	} {
		p := peerFromState(&tls.ConnectionState{PeerCertificates: ca.issueChain(t, leafSpec{uris: uris})}, nil)
		if p.URISAN != want || !slices.Equal(p.URISANs, uris) {
			t.Errorf("peer with URIs %q = %+v, want %q", uris, p, want)
		}
	}
	if p := peerFromState(&tls.ConnectionState{}, &tls.Certificate{}); p.URISAN != "" || p.LocalURISAN != "" {
		t.Errorf("peer without certificates = %+v, want no URI SANs", p)
	}
	// Names are used only if they equal the names that crypto/x509 has parsed.
	c := ca.issueChain(t, leafSpec{uris: []string{clientID}})[0]
	c.URIs[0].Host = "other.local"
	if got := certIdentity(c); got != "" {
		t.Errorf(`certIdentity() with conflicting names = %q, want ""`, got)
	}
}
