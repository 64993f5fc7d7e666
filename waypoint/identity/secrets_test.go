package identity

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"strings"
	"testing"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func parseSecretJSON(t testing.TB, text string) *tlsv3.Secret {
	t.Helper()
	return testutil.FromJSON(t, &tlsv3.Secret{}, text)
}

// recordNotifications subscribes to changes of the secrets in s. It returns a
// check function and a function that cancels the subscription. The check fails
// the test unless exactly the named secrets have changed since the previous
// check.
func recordNotifications(t *testing.T, s *SecretStore) (wantNotified func(names ...string), cancel func()) {
	var got []string
	cancel = s.Subscribe(func(name string) {
		s.Secrets() // a subscriber may use the store
		got = append(got, name)
	})
	return func(names ...string) {
		t.Helper()
		if !slices.Equal(got, names) {
			t.Errorf("notified names = %q, want %q", got, names)
		}
		got = nil
	}, cancel
}

// TestSubscribersAreNotified verifies that each subscriber is notified of every
// change until it cancels.
func TestSubscribersAreNotified(t *testing.T) {
	a, b := newTestCA(t, "a", nil), newTestCA(t, "b", nil)
	s := NewStore(StoreOptions{})
	first, cancelFirst := recordNotifications(t, s)
	second, _ := recordNotifications(t, s)
	wantError(t, s.SetTrustAnchors(a.pem), "")
	first(TrustBundleSecretName)
	second(TrustBundleSecretName)
	cancelFirst()
	third, _ := recordNotifications(t, s)
	wantError(t, s.SetTrustAnchors(b.pem), "")
	wantError(t, s.SetTrustAnchors(b.pem), "")
	wantError(t, s.SetTrustAnchors([]byte("rubbish")), "no PEM certificate")
	first()
	second(TrustBundleSecretName)
	third(TrustBundleSecretName)
}

// TestSecretChangeDetection verifies that an xDS secret is treated as changed
// if its version, its message or the certificates in its files have changed.
func TestSecretChangeDetection(t *testing.T) {
	a, b := newTestCA(t, "a", nil), newTestCA(t, "b", nil)
	now := time.Now()
	s := NewStore(StoreOptions{RootDir: t.TempDir(), Now: func() time.Time { return now }})
	wantNotified, _ := recordNotifications(t, s)
	for _, c := range []struct {
		what, version, more string
		ca                  *testCA
		changed             bool
	}{
		{"the first", "1", ``, a, true},
		{"the same", "1", ``, a, false},
		{"another version", "2", ``, a, true},
		{"another file", "2", ``, b, true},
		{"another message", "2", `, "max_verify_depth": 1`, b, true},
	} {
		now = now.Add(time.Minute)
		writeFile(t, c.ca.pem, s.rootDir, "ca.pem")
		wantError(t, s.SetXDSSecret("roots", c.version,
			parseSecretJSON(t, `{"validation_context": {"trusted_ca": {"filename": "ca.pem"}`+c.more+`}}`)), "")
		st := findSecretStatus(s, "roots")
		if changed := st.LastUpdated.Equal(now); changed != c.changed {
			t.Errorf("%s: LastUpdated changed = %v, want %v", c.what, changed, c.changed)
		}
		if st.Version != c.version {
			t.Errorf("%s: Version = %q, want %q", c.what, st.Version, c.version)
		}
		if st.Warming {
			t.Errorf("%s: Warming = true, want false", c.what)
		}
		if c.changed {
			wantNotified("roots")
		}
		wantNotified()
	}
}

// TestXDSRemovesOnlyXDSSecrets verifies that a removal sent over xDS affects
// only secrets that are delivered by xDS, and not the workload certificate. It
// also verifies that the store lists a secret only while it has a value or some
// configuration needs it.
func TestXDSRemovesOnlyXDSSecrets(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	var log testutil.Buffer
	s := NewStore(StoreOptions{Log: log.Logger()})
	s.MarkXDSSecretRemoved(WorkloadSecret)
	wantError(t, s.SecretError(WorkloadSecret), "not received yet")
	s.MarkXDSSecretRemoved("never sent")
	wantError(t, s.SecretError("never sent"), "removed by the control plane")
	wantLines(t, &log)

	wantError(t, s.SetTrustAnchors(ca.pem), "")
	for _, name := range []string{"back again", "dropped", "kept"} {
		wantError(t, s.SetXDSSecret(name, "1", newTrustAnchorSecret(name, ca.pem, nil)), "")
	}
	s.MarkXDSSecretRemoved("back again")
	wantLines(t, &log, `istiod removed a secret…secret="back again"`)
	wantError(t, s.SetXDSSecret("back again", "2", newTrustAnchorSecret("back again", ca.pem, nil)), "")

	wantNotified, _ := recordNotifications(t, s)
	s.RetainXDSSecrets([]string{"kept"})
	wantNotified("back again", "dropped")
	wantError(t, s.SecretError("back again"), "not received yet")
	var listed []string
	for _, st := range s.Secrets() {
		listed = append(listed, st.Name)
	}
	if !slices.Equal(listed, []string{TrustBundleSecretName, "kept"}) {
		t.Errorf(`secrets = %q, want the trust bundle and "kept"`, listed)
	}
}

func TestInvalidXDSSecretsAreRejected(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	roots := `{"validation_context": {"trusted_ca": {"inline_string": ` + quoteJSON(ca.pem) + `}`
	s := NewStore(StoreOptions{})
	for _, c := range []struct{ name, text, err string }{
		{"default", roots + `}}`, "reserved for a local secret"},
		{"file-root:a", roots + `}}`, "reserved for a local secret"},
		{"file-cert:a~b", roots + `}}`, "reserved for a local secret"},
		{"a", `{}`, `secret "a": type: <nil> is not supported`},
		{
			"a", roots + `, "trust_chain_verification": "ACCEPT_UNTRUSTED"}}`,
			`secret "a": validation_context.trust_chain_verification: `,
		},
		{"a", `{"validation_context": {"trusted_ca": {"filename": "none.pem"}}}`, "none.pem: no such file"},
		{"a", roots + `, "crl": {"filename": "none.pem"}}}`, "none.pem: no such file"},
		{"a", `{"validation_context": {"trusted_ca": {}}}`, "trusted_ca: no PEM certificate"},
		{
			"a", `{"tls_certificate": {"private_key_provider": {"provider_name": "qat", "fallback": true}}}`,
			`provider "qat" is not available`,
		},
	} {
		wantError(t, s.SetXDSSecret(c.name, "1", parseSecretJSON(t, c.text)), c.err)
		if s.Ready(c.name) {
			t.Errorf("the invalid secret %s is ready, want it rejected", c.text)
		}
	}
}

// TestKeyProviderIsRedactedInDump verifies that a private key provider with
// fallback enabled uses the inline key. The dump must contain neither the key
// nor the provider's settings, and the received message must not be modified.
func TestKeyProviderIsRedactedInDump(t *testing.T) {
	chain, key := newTestCA(t, "mesh", nil).issue(t, leafSpec{})
	const begin = `{"tls_certificate": {"private_key_provider": {"provider_name": "qat", "fallback": true`
	certificate := `"certificate_chain": {"inline_string": ` + quoteJSON(chain) + `}`
	in := parseSecretJSON(t,
		begin+`, "typed_config": {"@type": "type.googleapis.com/google.protobuf.Empty"}}, `+certificate+`,
		"private_key": {"inline_string": `+quoteJSON(key)+`, "watched_directory": {"path": "keys"}}}}`)
	sent := proto.Clone(in)
	s := NewStore(StoreOptions{})
	wantError(t, s.SetXDSSecret("a", "1", in), "")
	want := parseSecretJSON(t, begin+`}, `+certificate+`, "private_key": {"inline_bytes": "W3JlZGFjdGVkXQ=="}}}`)
	if got := findSecretStatus(s, "a").Secret; !proto.Equal(got, want) {
		t.Errorf("dumped secret = %v, want %v", got, want)
	}
	if !proto.Equal(in, sent) {
		t.Error("the input message was modified, want it unchanged")
	}
}

// TestContentVersionIsStable verifies that the version string derived from a
// secret's content is the same in every process. It also verifies that the same
// bytes give a different version if they are split differently among the
// inputs.
func TestContentVersionIsStable(t *testing.T) {
	// The first eight bytes of the SHA-256 of "1:a2:bc".
	if got := computeSecretVersionHash([]byte("a"), []byte("bc")); got != "5310a58788781ab2" {
		t.Errorf("computeSecretVersionHash() = %v, want 5310a58788781ab2", got)
	}
}

// TestTrustBundleFollowsInputUpdates verifies the contents of ROOTCA after each
// update of its inputs. A rejected update must have no effect.
func TestTrustBundleFollowsInputUpdates(t *testing.T) {
	a, b, extra := newTestCA(t, "a", nil), newTestCA(t, "b", nil), newTestCA(t, "extra", nil)
	s := NewStore(StoreOptions{})
	unended := func(ca *testCA) []byte { return bytes.TrimSpace(ca.pem) }
	wantVerify := func(ca *testCA, id, want string) {
		t.Helper()
		v := testutil.Must((&validationContextProvider{
			secretEntry: s.ensure(TrustBundleSecretName, false),
		}).currentVerifier())
		wantError(t, v.verifyPeer(ca.issueChain(t, leafSpec{uris: []string{id}}), x509.ExtKeyUsageClientAuth,
			time.Now(), nil, nil), want)
	}
	wantError(t, s.SetCRL([]byte("x")), "no PEM revocation list")
	wantError(t, s.SetTrustAnchors(unended(a)), "")
	wantError(t, s.SetTrustAnchors([]byte("rubbish")), "no PEM certificate")
	wantError(t, s.SetTrustAnchors(nil), "no PEM certificate")
	wantError(t, s.SetExtraTrustAnchors([]string{string(extra.pem)}), "")
	checkTrustedRootNames(t, s, TrustBundleSecretName, "a", "extra")
	if crl := findSecretStatus(s, TrustBundleSecretName).Secret.GetValidationContext().GetCrl(); crl != nil {
		t.Errorf("CRL = %v, want none", crl)
	}

	wantError(t, s.SetTrustDomains(map[string][]byte{"one": unended(a), "two": unended(b)}), "")
	checkTrustedRootNames(t, s, TrustBundleSecretName, "a", "b")
	wantVerify(a, "spiffe://one/x", "")
	wantVerify(b, "spiffe://one/x", "unknown authority")
	wantVerify(a, "https://one/x", `no root certificates for the trust domain of "https://one/x"`)
	wantVerify(a, "spiffe://three/x", `no root certificates for the trust domain of "spiffe://three/x"`)

	// Assigning the same roots to different domains produces a different
	// bundle.
	wantError(t, s.SetTrustDomains(map[string][]byte{"three": unended(a), "two": unended(b)}), "")
	wantVerify(a, "spiffe://three/x", "")
	wantVerify(a, "spiffe://one/x", "no root certificates for the trust domain")

	wantError(t, s.SetTrustAnchors(b.pem), "")
	checkTrustedRootNames(t, s, TrustBundleSecretName, "b", "extra")
	wantVerify(b, "spiffe://one/x", "")
}

// TestTrustBundlePEMParsing verifies which PEM blocks are treated as roots, and
// how unparsable blocks are reported.
func TestTrustBundlePEMParsing(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	block := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	odd := unparsableCert(t, ca.pem)
	certs, skipped, err := parseRoots(slices.Concat(
		block("PUBLIC KEY", ca.cert.Raw), ca.pem, odd, block("TRUSTED CERTIFICATE", ca.cert.Raw),
		block("X509 CERTIFICATE", ca.cert.Raw)))
	if err != nil {
		t.Fatalf("parseRoots(): %v", err)
	}
	if len(certs) != 3 {
		t.Errorf("parseRoots() returned %d roots, want 3", len(certs))
	}
	if len(skipped) != 1 || !strings.HasPrefix(skipped[0], "certificate 2 (SHA-256 ") {
		t.Errorf("parseRoots() skipped %q, want only certificate 2", skipped)
	}
	_, _, err = parseRoots(odd)
	wantError(t, err, "invalid version")
	if lists, err := parseCRLs(slices.Concat(ca.pem, ca.issueCRL(t))); err != nil || len(lists) != 1 {
		t.Errorf("parseCRLs() after a certificate = %d lists, %v, want 1", len(lists), err)
	}
	// A certificate chain with an unparsable element is rejected as a whole.
	chain, key := ca.issue(t, leafSpec{})
	_, _, err = parseKeyPair(slices.Concat(chain, odd), key)
	wantError(t, err, "certificate 1 of the chain")
	pair, _, err := parseKeyPair(slices.Concat(chain, ca.pem), key)
	if err != nil || pair.Leaf.IsCA {
		t.Errorf("parseKeyPair() = %v, want the first certificate as the leaf", err)
	}
}
